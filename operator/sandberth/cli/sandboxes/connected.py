"""Runs a CLI command with the Python client. Log messages go to stderr, and a signal cancels the command cleanly."""

import asyncio
import logging
import signal
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Annotated

import typer

from sandberth.cli.common.checking import checked_by
from sandberth.cli.common.durations import duration_seconds
from sandberth.cli.common.question import hints
from sandberth.cli.sandboxes.listing import name_of
from sandberth.client import AsyncClient
from sandberth.core.wording import one_line
from sandberth.kube import eventloop
from sandberth.kube.api.kubeconfig import cluster_access
from sandberth.kube.interrupts import endings

Name = Annotated[
    str,
    typer.Argument(
        metavar="NAME", callback=lambda text: text and name_of([text]), help="The Sandbox: NAME or sandbox/NAME."
    ),
]
Container = Annotated[str | None, typer.Option("--container", "-c", help="Container; default: as kubectl chooses.")]
Timeout = Annotated[str, typer.Option(callback=checked_by(duration_seconds), help="How long to wait: 30s, 5m, 1h.")]


class _Note(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return f"sandberth: {one_line(record.getMessage())}"


def with_client(
    kubeconfig: Path | None,
    context: str | None,
    namespace: str | None,
    action: Callable[[AsyncClient], Awaitable[int | None]],
    *,
    quiet: bool = False,
) -> None:
    """Run `action` with a client and exit with its result, or with 128 plus the signal number if interrupted.

    A second Ctrl-C, at least one second after the first, exits without waiting for the cleanup.
    """
    access = cluster_access(kubeconfig, context=context)
    handler = logging.StreamHandler()
    handler.setFormatter(_Note())
    logging.basicConfig(handlers=[handler])
    logging.getLogger("sandberth.cli.sandboxes.shell").setLevel(logging.WARNING if quiet else logging.INFO)
    logging.getLogger("sandberth.client.longwaits").setLevel(logging.ERROR)  # `wait_for_start` says it sooner.
    received: list[int] = []

    def interrupt(number: int, task: asyncio.Future[int | None]) -> None:
        # Handle only the first signal, because the `timeout` program and a closing terminal each signal twice.
        if not received:
            received.append(number)
            task.cancel()
            task.get_loop().call_later(1, signal.signal, signal.SIGINT, signal.SIG_DFL)

    async def connected() -> int | None:
        async with AsyncClient(access=access, namespace=namespace) as client:
            task = asyncio.ensure_future(action(client))
            loop = task.get_loop()
            for number in (signal.SIGINT, *endings()):
                try:
                    loop.add_signal_handler(number, interrupt, number, task)
                except NotImplementedError:  # Event loops on Windows do not support signal handlers.
                    signal.signal(number, lambda number, _: loop.call_soon_threadsafe(interrupt, number, task))
            try:
                return await task
            except asyncio.CancelledError:
                return 128 + received[0]

    with hints(access):
        raise typer.Exit(eventloop.run(connected()) or 0)
