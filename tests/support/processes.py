"""Helps a test to start local processes, and to wait for them to end."""

import asyncio
import sys
from pathlib import Path

SANDBERTH = Path(sys.executable).with_name("sandberth")  # The executable that pip has installed.


async def until(condition):
    async with asyncio.timeout(20):
        while not condition():  # noqa: ASYNC110 - Processes end without an event.
            await asyncio.sleep(0.02)


def is_alive(pid):
    try:
        stat = Path(f"/proc/{int(pid)}/stat").read_text()
    except OSError:
        return False
    _, _, after_name = stat.rpartition(") ")
    state = after_name[0]
    return state != "Z"
