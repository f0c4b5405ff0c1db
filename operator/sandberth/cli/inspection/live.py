"""Redraws a table of the cluster's state until Ctrl-C, for `sandberth top --watch`."""

import asyncio
import contextlib
import gc
import logging
import sys
import time
from collections.abc import Callable

import typer
from rich.console import Console
from rich.live import Live
from rich.text import Text

from sandberth.cli.inspection.analysis.clustersnapshot import ClusterSnapshot
from sandberth.core.errors import SandberthError


async def show_live(snapshot: ClusterSnapshot, interval_seconds: float, lines: Callable[[], list[str]]) -> None:
    """Redraw `lines` at each interval until Ctrl-C: in place on a terminal, appended in a pipe.

    If the API server is unreachable, the last known state stays and the last line shows the error.
    """
    gc.enable()
    gc.set_threshold(20_000)  # Failed refreshes leave garbage, which piles up under the high threshold of the start.
    # Turn off log messages, because the status line below the table shows errors.
    logging.getLogger("sandberth").setLevel(logging.CRITICAL)
    console = Console(highlight=False)
    in_place = sys.stdout.isatty()
    with contextlib.suppress(asyncio.CancelledError, KeyboardInterrupt):
        async with snapshot.following():
            with (
                Live(console=console, screen=True, auto_refresh=False) if in_place else contextlib.nullcontext() as live
            ):
                while True:
                    status = await _refresh(snapshot)
                    shown = [*lines(), f"{time.strftime('%H:%M:%S')}, {status}"]
                    if live is not None:
                        # If the table is too tall, cut rows but keep the last four lines, which hold the summary and
                        # status.
                        height = max(3, console.height - 4)
                        shown = shown if len(shown) <= console.height else [*shown[:height], *shown[-4:]]
                        live.update(Text.from_ansi("\n".join(shown), no_wrap=True, overflow="crop"), refresh=True)
                    else:
                        typer.echo("\n".join(shown) + "\n")
                        sys.stdout.flush()
                    await asyncio.sleep(interval_seconds)


async def _refresh(snapshot: ClusterSnapshot) -> str:
    """Refresh the snapshot and return the status text for the table's last line."""
    try:
        await snapshot.refresh()
    except SandberthError as error:
        return f"not up to date: {error}"
    return "Ctrl-C to stop"
