"""The user's program in `thousands.py`: it opens Sandboxes with one `map`, and keeps them open until it is killed."""

import argparse
import asyncio
import logging
from pathlib import Path

from sandberth import AsyncClient, AsyncSandbox

IMAGE = "registry.example/agent:1"
PREFIX = "held"
ALL_OPEN = "All Sandboxes are open."


async def hold(kubeconfig: Path, count: int, keep_alive_seconds: float) -> None:
    opened = 0

    async def keep_open(sandbox: AsyncSandbox, item: int) -> None:
        nonlocal opened
        opened += 1
        if opened == count:
            print(ALL_OPEN, flush=True)
        await asyncio.Event().wait()

    async with AsyncClient(kubeconfig=kubeconfig) as client:
        await client.map(
            keep_open, range(count), IMAGE, limit=count, prefix=PREFIX, min_cpu=0, keep_alive=keep_alive_seconds
        )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kubeconfig", type=Path)
    parser.add_argument("count", type=int)
    parser.add_argument("keep_alive_seconds", type=float)
    given = parser.parse_args()
    logging.basicConfig(format="%(levelname)s %(message)s")
    logging.captureWarnings(True)
    asyncio.run(hold(given.kubeconfig, given.count, given.keep_alive_seconds))
