"""Progress output for long steps."""

import importlib.util
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Protocol, TextIO


class Progress(Protocol):
    """An output for progress messages and long-running steps, such as starting a cluster."""

    def say(self, line: str) -> None:
        """Print a message."""

    def step(self, label: str) -> AbstractContextManager[None]:
        """Show that the step `label` is in progress during the `with` block."""


class QuietProgress:
    """A progress output that prints nothing."""

    def say(self, line: str) -> None:
        """Discard a progress message."""

    def step(self, label: str) -> AbstractContextManager[None]:  # noqa: ARG002
        """Run a step without showing its progress."""
        return nullcontext()


class PlainProgress:
    """A progress output for logs. It prints a line when a step starts, when it ends, and periodically between."""

    def __init__(self, stream: TextIO, every_seconds: float = 30.0) -> None:
        self._stream = stream
        self._every_seconds = every_seconds

    def say(self, line: str) -> None:
        """Print a progress message and flush the stream."""
        print(line, file=self._stream, flush=True)

    @contextmanager
    def step(self, label: str) -> Iterator[None]:
        """Print `label` when the step starts, and the elapsed time periodically and at the end."""
        began = time.monotonic()
        ended = threading.Event()

        def tick() -> None:
            while not ended.wait(self._every_seconds):
                self.say(f"{label}: {time.monotonic() - began:.0f} s so far")

        ticker = threading.Thread(target=tick, daemon=True)
        self.say(f"{label} ...")
        ticker.start()
        try:
            yield
        finally:
            ended.set()
            ticker.join()
        self.say(f"{label}: done in {time.monotonic() - began:.1f} s")


class TerminalProgress:
    """A progress output for terminals. It shows a spinner during each step, and the step's duration afterwards."""

    def __init__(self) -> None:
        from rich.console import Console  # noqa: PLC0415  (the terminal alone needs rich)

        self._console = Console(stderr=True, highlight=False)

    def say(self, line: str) -> None:
        """Print a progress message, above the spinner if one is shown."""
        self._console.print(line, markup=False)

    @contextmanager
    def step(self, label: str) -> Iterator[None]:
        """Show a spinner next to `label` during the `with` block."""
        from rich.progress import Progress as Bars  # noqa: PLC0415
        from rich.progress import SpinnerColumn, TextColumn, TimeElapsedColumn  # noqa: PLC0415

        began = time.monotonic()
        columns = (SpinnerColumn(), TextColumn("{task.description}", markup=False), TimeElapsedColumn())
        with Bars(*columns, console=self._console, transient=True) as bars:
            bars.add_task(label, total=None)
            yield
        self.say(f"{label}: {time.monotonic() - began:.1f} s")


def progress_for_stderr() -> Progress:
    """Return a progress output with a spinner if stderr is a terminal and rich is installed, or else plain lines."""
    has_spinner = sys.stderr.isatty() and importlib.util.find_spec("rich") is not None
    return TerminalProgress() if has_spinner else PlainProgress(sys.stderr)
