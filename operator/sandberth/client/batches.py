"""Runs many jobs with a limit on how many run at once, and shows their progress."""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sized
from contextlib import contextmanager
from typing import Any

lazy from rich import console, progress

from sandberth.client.background import Caller
from sandberth.client.tasks import cancel


class Items[T]:
    """The items of a batch, read one at a time. A blocking `caller` creates this and reads them in its own thread."""

    def __init__(self, items: Iterable[T], caller: Caller | None = None) -> None:
        self.total = len(items) if isinstance(items, Sized) else None
        self._remaining = enumerate(items)
        self._caller = caller

    async def take(self) -> tuple[int, T] | None:
        """Return the next index and item, or None after the last."""
        if self._caller is None:  # The loop is the caller's own, and an iterator may work only in its thread.
            return self._read()
        return await self._caller.run(self._read)

    def _read(self) -> tuple[int, T] | None:
        return next(self._remaining, None)


async def run_all[T](
    job: Callable[[T], Awaitable[Any]],
    items: Iterable[T] | Items[T],
    *,
    limit: int,
    progress: bool,
    return_exceptions: bool,
) -> list[Any]:
    """Run `job` for each item and return the results in order. An error cancels all jobs unless `return_exceptions`."""
    if not isinstance(limit, int) or limit < 1:
        raise ValueError(f"limit must be a whole number of at least 1, not {limit!r}")
    remaining = items if isinstance(items, Items) else Items(items)
    total = remaining.total
    results: dict[int, Any] = {}
    failed = 0
    is_stopping = False

    async def work(show_progress: Callable[[int, int], None]) -> None:
        nonlocal failed
        while taken := await remaining.take():
            index, item = taken
            try:
                results[index] = await job(item)
            except Exception as error:
                if not return_exceptions:
                    error.add_note(f"This happened for item {index}.")
                    raise
                results[index] = error
                failed += 1
            show_progress(len(results), failed)
            # Cancelling this worker may not stop it: an error in a job's cleanup can replace the CancelledError.
            if is_stopping:
                return

    with _progress_bar(total, is_shown=progress and sys.stderr.isatty()) as show_progress:
        worker_count = min(limit, total) if total else limit
        workers = [asyncio.create_task(work(show_progress)) for _ in range(worker_count)]
        try:
            # Use `as_completed`, which never cancels the workers. `asyncio.gather` would cancel them along with the
            # caller, and the second cancellation in `finally` would interrupt their cleanup.
            for worker in asyncio.as_completed(workers):
                await worker
        finally:
            is_stopping = True
            await cancel(*workers)
    return [results[index] for index in range(len(results))]


@contextmanager
def _progress_bar(total: int | None, *, is_shown: bool) -> Iterator[Callable[[int, int], None]]:
    """Show a progress bar, and yield a function that updates it with the numbers of finished and failed jobs."""
    if not is_shown:
        yield lambda _ended, _failed: None
        return
    with progress.Progress(
        "Sandboxes",
        progress.BarColumn(),
        progress.MofNCompleteColumn(),
        "{task.fields[failed]} failed",
        progress.TimeRemainingColumn(elapsed_when_finished=True),
        console=console.Console(stderr=True),
        redirect_stdout=sys.stdout.isatty(),
    ) as bar:
        task = bar.add_task("", total=total, failed=0)
        yield lambda ended, failed: bar.update(task, completed=ended, failed=failed)
