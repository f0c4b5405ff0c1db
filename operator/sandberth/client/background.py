"""The event loop that runs the coroutines of the blocking client."""

import asyncio
import os
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterator
from concurrent.futures import CancelledError, Future
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from typing import Any, TypeVar

from sandberth.client.threads import ThreadPerCall

T = TypeVar("T")
S = TypeVar("S")

_CLEANUP_SECONDS = 30.0
_SIGNAL_POLL_SECONDS = 0.25
_CLOSED_MESSAGE = "the Client was closed by another thread"
_CALL_TASK_NAME = "sandberth-call"  # The name of every asyncio task that a blocking caller waits for.


class BackgroundLoop:
    """An event loop in a daemon thread that runs coroutines for other threads. The first call starts the thread."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._process_id = os.getpid()
        self.generators: set[AsyncGenerator[Any]] = set()  # The generators that callers are still iterating over.

    def call(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine and return its result.

        An interruption such as Ctrl-C cancels the coroutine and waits for its cleanup. A second one does not wait.
        Raises RuntimeError if another thread closes the loop.
        """
        outcome, cancel = self._submit(coroutine)
        try:
            return _wait_for_result(outcome)
        except CancelledError as error:
            raise RuntimeError(_CLOSED_MESSAGE) from error
        except BaseException:
            if not outcome.done():
                cancel()
                _wait_for_cleanup(outcome)
            raise

    async def call_async(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Do what `call` does, from another event loop. Cancelling this is like an interruption."""
        outcome, cancel = self._submit(coroutine)
        waiting = asyncio.wrap_future(outcome)
        try:
            await asyncio.wait([waiting])
        except asyncio.CancelledError:
            cancel()
            await asyncio.wait([waiting], timeout=_CLEANUP_SECONDS)
            raise
        if waiting.cancelled():
            raise RuntimeError(_CLOSED_MESSAGE)
        return waiting.result()

    def _submit(self, coroutine: Coroutine[Any, Any, T]) -> "tuple[Future[T], Callable[[], None]]":
        """Start a coroutine in the loop. Return its outcome, and a function that cancels it."""
        try:
            loop = self._ensure_started()
        except BaseException:
            coroutine.close()
            raise
        outcome: Future[T] = Future()
        # The loop runs callbacks in order, so `start` has set this before a cancellation uses it.
        task: asyncio.Task[T]

        def start() -> None:
            nonlocal task
            task = loop.create_task(coroutine, name=_CALL_TASK_NAME)
            task.add_done_callback(lambda done: _copy_outcome(outcome, done))

        def cancel() -> None:
            with suppress(RuntimeError):  # The loop was closed, which has cancelled the task.
                loop.call_soon_threadsafe(lambda: task.cancel())  # noqa: PLW0108 - Only the loop may read `task`.

        with self._lock:
            if self._loop is loop:
                loop.call_soon_threadsafe(start)
            else:  # Another thread closed the event loop before this call could start.
                coroutine.close()
                outcome.cancel()
        return outcome, cancel

    def close(self, cleanup: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Cancel running calls, run `cleanup` and end the thread. A later call starts a new thread."""
        with self._lock:
            loop = self._loop
            thread = self._thread
            self._loop = None
            self._thread = None
            generators = self.generators.copy()
            self.generators = set()
        if loop is None or thread is None or self._process_id != os.getpid():
            return

        async def finish() -> None:
            try:
                calls = [task for task in asyncio.all_tasks() if task.get_name() == _CALL_TASK_NAME]
                for task in calls:
                    task.cancel()
                await asyncio.gather(*calls, return_exceptions=True)
                # Left to asyncio, nested generators are all closed at once, which logs an error for each.
                await asyncio.gather(*(each.aclose() for each in generators), return_exceptions=True)
                await cleanup()
            finally:
                loop.stop()

        asyncio.run_coroutine_threadsafe(finish(), loop)
        # The garbage collector may close the Client in the event loop's own thread, and a thread cannot join itself.
        if threading.current_thread() is not thread:
            thread.join(_CLEANUP_SECONDS)

    def _ensure_started(self) -> asyncio.AbstractEventLoop:
        if self._process_id != os.getpid():
            raise RuntimeError("a Client does not survive a fork: make one in the child process")
        with self._lock:
            if self._loop is None:
                self._loop = asyncio.new_event_loop()
                self._loop.set_default_executor(ThreadPerCall())
                self._thread = threading.Thread(target=_run, args=(self._loop,), name="sandberth-client", daemon=True)
                self._thread.start()
            if threading.current_thread() is self._thread:
                raise RuntimeError("a Client must not be called from its own event loop: use AsyncClient")
            return self._loop


@contextmanager
def enter_context(
    loop: BackgroundLoop, manager: AbstractAsyncContextManager[S], convert: Callable[[S], T]
) -> Iterator[T]:
    """Enter an asynchronous context for the length of a `with` block."""
    entered: list[S] = []  # Holds the context's value as soon as `__aenter__` has finished.

    async def enter() -> None:
        entered.append(await manager.__aenter__())

    try:
        loop.call(enter())
        yield convert(entered[0])
    except BaseException as error:
        # Exit the context whenever `__aenter__` finished, even if Ctrl-C arrived before the `with` block began.
        if not entered:
            raise
        is_suppressed = loop.call(manager.__aexit__(type(error), error, error.__traceback__))
        if not is_suppressed:
            raise
    else:
        loop.call(manager.__aexit__(None, None, None))


def iterate(loop: BackgroundLoop, source: AsyncIterator[S], convert: Callable[[S], T]) -> Iterator[T]:
    """Yield the converted items of an asynchronous iterator. A generator is closed at the end."""

    async def next_item() -> S:
        return await source.__anext__()

    if isinstance(source, AsyncGenerator):
        loop.generators.add(source)
    try:
        while True:
            try:
                item = loop.call(next_item())
            except StopAsyncIteration:
                return
            yield convert(item)
    finally:
        # If the generator is no longer in the set, `BackgroundLoop.close` has already closed it.
        if isinstance(source, AsyncGenerator) and source in loop.generators:
            loop.generators.discard(source)
            loop.call(source.aclose())


def _copy_outcome(outcome: "Future[T]", task: "asyncio.Task[T]") -> None:
    if task.cancelled():
        outcome.cancel()
        outcome.set_running_or_notify_cancel()  # As an executor would, to complete the cancellation.
    elif (error := task.exception()) is not None:
        outcome.set_exception(error)
    else:
        outcome.set_result(task.result())


def _wait_for_result(outcome: "Future[T]") -> T:
    """Wait for a future's result. The main thread polls, because Python may not handle a signal until a wait ends."""
    while threading.current_thread() is threading.main_thread() and not outcome.done():
        with suppress(TimeoutError):
            outcome.exception(timeout=_SIGNAL_POLL_SECONDS)  # Waits like `result`, but does not raise the call's error.
    return outcome.result()


def _wait_for_cleanup(outcome: "Future[Any]") -> None:
    done = threading.Event()
    outcome.add_done_callback(lambda _: done.set())
    done.wait(_CLEANUP_SECONDS)


def _run(loop: asyncio.AbstractEventLoop) -> None:
    try:
        loop.run_forever()
    finally:
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()
