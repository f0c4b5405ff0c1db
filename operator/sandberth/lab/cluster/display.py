"""Extends the progress output with bars that count completed items."""

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Protocol

from sandberth.lab.cluster.progress import PlainProgress, Progress, QuietProgress, TerminalProgress

Advance = Callable[[int], None]  # A progress callback. Its argument is the number of items done so far.


class Display(Progress, Protocol):
    """A progress output that can also show how many items of a long step are done."""

    def count(self, label: str, total: int) -> AbstractContextManager[Advance]:
        """Show how many of `total` items are done. The yielded function sets the count."""


class QuietDisplay(QuietProgress):
    """A progress display that prints nothing, for tests."""

    @contextmanager
    def count(self, label: str, total: int) -> Iterator[Advance]:  # noqa: ARG002
        """Run a step that has `total` items without showing its progress."""
        yield lambda _done: None


class PlainDisplay(PlainProgress):
    """A progress display that prints plain lines, for output that is not a terminal."""

    @contextmanager
    def count(self, label: str, total: int) -> Iterator[Advance]:  # noqa: ARG002
        """Print `label` when a counted step starts, and its duration when it ends."""
        with self.step(label):
            yield lambda _done: None


class TerminalDisplay(TerminalProgress):
    """A progress display for terminals, with a spinner for each step and a bar for counted steps."""

    @contextmanager
    def count(self, label: str, total: int) -> Iterator[Advance]:
        """Draw a progress bar, and replace it with the step's duration when the step ends."""
        from rich.progress import BarColumn, MofNCompleteColumn, SpinnerColumn, TextColumn, TimeElapsedColumn  # noqa: PLC0415
        from rich.progress import Progress as Bars  # noqa: PLC0415

        text = TextColumn("{task.description}", markup=False)
        columns = (SpinnerColumn(), text, BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
        with Bars(*columns, console=self._console, transient=True) as bars:
            task = bars.add_task(label, total=total)
            yield lambda done: bars.update(task, completed=done)
            elapsed = bars.tasks[0].elapsed or 0.0
        self.say(f"{label}: {elapsed:.1f} s")


def display_for_stderr() -> Display:
    """Return a display with progress bars if stderr is a terminal, and one with plain lines if not."""
    return TerminalDisplay() if sys.stderr.isatty() else PlainDisplay(sys.stderr)
