"""Runs blocking calls in threads of their own."""

import asyncio
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any


class ThreadPerCall(ThreadPoolExecutor):
    """Starts a thread for each call, such as a DNS lookup.

    Python's pools reject work after the main thread ends, but other threads may still have Sandboxes to delete.
    The base class's pool stays unused, but `loop.set_default_executor` accepts only a ThreadPoolExecutor.
    """

    def submit[T](self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        check_not_finalizing()
        outcome: Future[T] = Future()

        def run() -> None:
            if not outcome.set_running_or_notify_cancel():
                return
            try:
                outcome.set_result(fn(*args, **kwargs))
            except BaseException as error:  # noqa: BLE001 - The future passes the error to the caller.
                outcome.set_exception(error)

        threading.Thread(target=run, name="sandberth-client-call", daemon=True).start()
        return outcome


def check_not_finalizing() -> None:
    """Raise RuntimeError if Python has stopped all other threads, so that a wait for one would never end."""
    if sys.is_finalizing():
        raise RuntimeError("Python is exiting: clean up in a `with` block, not in `__del__`")


async def in_thread[T](function: Callable[..., T], *arguments: Any) -> T:
    """Call a blocking function in a new daemon thread, so that it neither occupies a pool nor delays Python's exit."""
    outcome = ThreadPerCall().submit(function, *arguments)
    return await asyncio.wrap_future(outcome)
