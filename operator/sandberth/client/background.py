"""The event loop that runs the coroutines of the blocking client."""

import asyncio
import os
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterator
from concurrent.futures import CancelledError, Future
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from functools import partial
from typing import Any, Generic, TypeVar

from sandberth.client.threads import ThreadPerCall

T = TypeVar("T")
S = TypeVar("S")

_CLEANUP_SECONDS = 30.0
_SIGNAL_POLL_SECONDS = 0.25
_CLOSED_MESSAGE = "the Client was closed by another thread"
_CALL_TASK_NAME = "sandberth-call"  # The name of every asyncio task that a blocking caller waits for.


class _Call(Generic[T]):
    """A coroutine that another thread starts or cancels in an event loop. Only that loop touches its task."""

    def __init__(self, coroutine: Coroutine[Any, Any, T], loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.outcome: Future[T] = Future()
        self._coroutine = coroutine
        self._task: asyncio.Task[T] | None = None

    def start(self) -> None:
        self.loop.call_soon_threadsafe(self._create_task)

    def cancel(self) -> None:
        with suppress(RuntimeError):  # The loop was closed, which has cancelled the task.
            self.loop.call_soon_threadsafe(self._cancel_task)

    def discard(self) -> None:
        self._coroutine.close()
        self.outcome.cancel()

    def _create_task(self) -> None:
        self._task = self.loop.create_task(self._coroutine, name=_CALL_TASK_NAME)
        self._task.add_done_callback(partial(_copy_outcome, self.outcome))

    def _cancel_task(self) -> None:
        if self._task is None:  # The loop runs callbacks in order, so the call was never started.
            self.discard()
        else:
            self._task.cancel()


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
        call = self._prepare(coroutine)
        try:
            self._submit(call)  # The coroutine may be running before this returns.
            return _wait_for_result(call.outcome)
        except CancelledError as error:
            raise RuntimeError(_CLOSED_MESSAGE) from error
        except BaseException:
            if not call.outcome.done():
                call.cancel()
                _wait_for_cleanup(call.outcome)
            raise

    async def call_async(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Do what `call` does, from another event loop. Cancelling this is like an interruption."""
        call = self._prepare(coroutine)
        self._submit(call)
        waiting = asyncio.wrap_future(call.outcome)
        try:
            await asyncio.wait([waiting])
        except asyncio.CancelledError:
            call.cancel()
            await asyncio.wait([waiting], timeout=_CLEANUP_SECONDS)
            raise
        if waiting.cancelled():
            raise RuntimeError(_CLOSED_MESSAGE)
        return waiting.result()

    def _prepare(self, coroutine: Coroutine[Any, Any, T]) -> _Call[T]:
        try:
            return _Call(coroutine, self._ensure_started())
        except BaseException:
            coroutine.close()
            raise

    def _submit(self, call: _Call[T]) -> None:
        with self._lock:
            if self._loop is call.loop:
                call.start()
            else:  # Another thread closed the event loop before this call could start.
                call.discard()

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
