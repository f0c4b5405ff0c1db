"""The event loop that runs the coroutines of the blocking client.

This loop renews Sandboxes, so the caller's code must stay off it. A caller in turn must never wait for a loop that
cannot answer: one that has ended, one left behind by a fork, or any loop while Python finalizes.
"""

import asyncio
import logging
import os
import queue
import sys
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Future, wait
from contextlib import AbstractAsyncContextManager, contextmanager
from functools import partial
from typing import Any

from sandberth.client.tasks import finish
from sandberth.client.threads import ThreadPerCall, check_not_finalizing

Cleanup = Callable[[], Awaitable[Any]]

LOG = logging.getLogger(__name__)
_CLEANUP_SECONDS = 30.0
_SIGNAL_POLL_SECONDS = 0.25
_CALL_TASK_NAME = "sandberth-call"  # The name of every asyncio task that a blocking caller waits for.


class Caller:
    """The thread that waits for one call. Meanwhile the event loop can have it run the caller's own code."""

    def __init__(self) -> None:
        self._requests: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()

    async def run[T](self, function: Callable[[], T]) -> T:
        """Return what `function` returns in the waiting thread. Its error interrupts the whole call, like Ctrl-C."""
        answer: Future[T] = Future()

        def request() -> None:
            if answer.set_running_or_notify_cancel():
                answer.set_result(function())

        self._requests.put(request)
        return await asyncio.wrap_future(answer)

    def wait_for(self, outcome: Future[Any]) -> None:
        # The main thread polls, because Python may not handle a signal until a wait ends.
        is_main_thread = threading.current_thread() is threading.main_thread()
        poll_seconds = _SIGNAL_POLL_SECONDS if is_main_thread else None
        outcome.add_done_callback(lambda _: self._wake())
        while not outcome.done():
            try:
                request = self._requests.get(timeout=poll_seconds)
            except queue.Empty:  # Unlike a TimeoutError, this is not what a signal handler raises.
                continue
            request()

    def _wake(self) -> None:
        self._requests.put(lambda: None)


class _Call[T]:
    """A coroutine whose outcome another thread waits for. Only the event loop calls `start` and `cancel`."""

    def __init__(self, coroutine: Coroutine[Any, Any, T]) -> None:
        self.outcome: Future[T] = Future()
        self._coroutine = coroutine
        self._task: asyncio.Task[T] | None = None

    @property
    def error(self) -> BaseException | None:
        has_finished = self.outcome.done() and not self.outcome.cancelled()
        return self.outcome.exception() if has_finished else None

    def start(self) -> None:
        self._task = asyncio.create_task(self._coroutine, name=_CALL_TASK_NAME)
        self._task.add_done_callback(self._copy_outcome)

    def cancel(self) -> None:
        if self._task is None:  # The loop runs callbacks in order, so the call was never started.
            self.discard()
        else:
            self._task.cancel()

    def discard(self) -> None:
        self._coroutine.close()
        self._cancel_outcome()

    def _copy_outcome(self, task: asyncio.Task[T]) -> None:
        if task.cancelled():
            self._cancel_outcome()
        elif (error := task.exception()) is not None:
            self.outcome.set_exception(error)
        else:
            self.outcome.set_result(task.result())

    def _cancel_outcome(self) -> None:
        self.outcome.cancel()
        self.outcome.set_running_or_notify_cancel()  # As an executor would, to complete the cancellation.


class _LoopThread(threading.Thread):
    """One run of the event loop. However it ends, every call that it has accepted gets an outcome."""

    def __init__(self, hurry: Callable[[], None]) -> None:
        super().__init__(name="sandberth-client", daemon=True)
        self._hurry = hurry
        self._process_id = os.getpid()
        self._loop = asyncio.new_event_loop()
        self._loop.set_default_executor(ThreadPerCall())
        self._startup: Future[None] = Future()
        self._last_cleanup: asyncio.Future[Cleanup | None] = self._loop.create_future()  # Setting it ends the loop.
        self._lock = threading.RLock()
        self._is_open = True
        self._failure: BaseException | None = None
        self._held: dict[object, Cleanup] = {}  # The contexts and generators that callers have not finished.

    @property
    def is_reachable(self) -> bool:
        """Whether this thread can run at all. If it cannot, even its locks may be held for ever."""
        return not sys.is_finalizing() and self._process_id == os.getpid()

    def open(self) -> None:
        """Start the thread, and wait until its loop runs."""
        try:
            self.start()
            error = self._startup.exception()
        except BaseException:
            self._request_end(None)
            raise
        if error is not None:
            raise RuntimeError(
                "the Client could not start its event loop. Under gevent or eventlet a process can run only one: "
                "share one Client between all tasks, or use workers with real threads or processes"
            ) from error

    def close(self, cleanup: Cleanup) -> None:
        self._schedule(self._hurry)
        self._request_end(cleanup)
        # The garbage collector may close the Client in this very thread, and a thread cannot join itself.
        if threading.current_thread() is not self:
            self.join(_CLEANUP_SECONDS)

    def call[T](self, coroutine: Coroutine[Any, Any, T], caller: Caller) -> T:
        call = _Call(coroutine)
        try:
            if isinstance(sys.exception(), KeyboardInterrupt):  # The caller is cleaning up, as in a `finally` block.
                self._schedule(self._hurry)
            self._submit(call)  # The coroutine may be running before this returns.
            caller.wait_for(call.outcome)
        except BaseException as interruption:
            if not call.outcome.done():
                self._schedule(call.cancel)
                wait([call.outcome], _CLEANUP_SECONDS)
            if call.error is not None:  # For example, a job of `map` failed while its caller read the next item.
                raise interruption from call.error
            raise
        return self._result_of(call.outcome)

    async def call_async[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        call = _Call(coroutine)
        self._submit(call)
        waiting = asyncio.wrap_future(call.outcome)
        try:
            await asyncio.wait([waiting])
        except asyncio.CancelledError:
            self._schedule(call.cancel)
            await finish(asyncio.wait([waiting], timeout=_CLEANUP_SECONDS))
            raise
        return self._result_of(waiting)

    def hold(self, resource: object, cleanup: Cleanup) -> None:
        """Run `cleanup` when the loop ends, unless the resource is released before."""
        self._held[resource] = cleanup

    def release[T](self, resource: object, cleanup: Callable[[], Awaitable[T]]) -> T | None:
        """Run `cleanup` if the resource is still held. The garbage collector may call this anywhere, at any time."""
        if not self.is_reachable or not self._is_open or resource not in self._held:
            return None

        async def clean_up() -> T:
            del self._held[resource]
            return await cleanup()

        if threading.current_thread() is self:
            self._submit(_Call(clean_up()))
            return None
        return self.call(clean_up(), Caller())

    def run(self) -> None:
        cleanup = None
        self._loop.call_soon(self._startup.set_result, None)
        try:
            cleanup = self._loop.run_until_complete(self._last_cleanup)
        except BaseException as error:  # noqa: BLE001 - Each caller gets it as the cause of an error.
            self._failure = error
        with self._lock:
            self._is_open = False
        try:
            if self._startup.done():
                self._loop.run_until_complete(self._finish(cleanup))
            else:
                self._startup.set_exception(self._failure)
        finally:
            self._loop.close()

    async def _finish(self, cleanup: Cleanup | None) -> None:
        calls = [task for task in asyncio.all_tasks() if task.get_name() == _CALL_TASK_NAME]
        for task in calls:
            task.cancel()
        await asyncio.gather(*calls, return_exceptions=True)
        # Open Sandboxes and streams come first, because ending them needs the connections that `cleanup` closes.
        held = self._held.copy()
        await asyncio.gather(*map(_clean_up_or_log, held.values()))
        if cleanup is not None:
            await _clean_up_or_log(cleanup)
        await self._loop.shutdown_asyncgens()

    def _request_end(self, cleanup: Cleanup | None) -> None:
        with self._lock:
            self._schedule(partial(self._last_cleanup.set_result, cleanup))
            self._is_open = False

    def _submit[T](self, call: _Call[T]) -> None:
        is_scheduled = self._schedule(call.start)
        if not is_scheduled:
            call.discard()

    def _schedule(self, callback: Callable[[], None]) -> bool:
        """Pass a callback to the loop, and return whether it will run."""
        with self._lock:
            if not self._is_open:
                return False
            self._loop.call_soon_threadsafe(callback)
            return True

    def _result_of[T](self, outcome: Future[T] | asyncio.Future[T]) -> T:
        if not outcome.cancelled():
            return outcome.result()
        if self._failure is not None:
            raise RuntimeError("the Client's event loop has failed: make a new Client") from self._failure
        raise RuntimeError("the Client was closed by another thread")


class BackgroundLoop:
    """An event loop in a daemon thread that runs coroutines for other threads. The first call starts the thread.

    `hurry` is called in the loop before it closes, and before a cleanup after Ctrl-C, to skip what is optional.
    """

    def __init__(self, hurry: Callable[[], None] = lambda: None) -> None:
        self._hurry = hurry
        self._lock = threading.RLock()
        self._thread: _LoopThread | None = None

    def call[T](self, coroutine: Coroutine[Any, Any, T], caller: Caller | None = None) -> T:
        """Run a coroutine and return its result. Through `caller` it can run functions in this thread.

        An interruption such as Ctrl-C cancels the coroutine and waits for its cleanup. A second one does not wait.
        Raises RuntimeError if the loop fails, or another thread closes it.
        """
        return self._start_for(coroutine).call(coroutine, caller or Caller())

    async def call_async[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Do what `call` does, from another event loop. Cancelling this is like an interruption."""
        return await self._start_for(coroutine).call_async(coroutine)

    def close(self, cleanup: Cleanup) -> None:
        """Cancel calls, leave open contexts, run `cleanup` and end the thread. A later call starts a new thread."""
        if self._is_unreachable():
            return
        with self._lock:
            thread = self._thread
        if thread is None:
            return
        try:
            thread.close(cleanup)  # Calls fail meanwhile, because a second loop would share this one's connections.
        finally:
            with self._lock:
                if self._thread is thread:
                    self._thread = None

    def ensure_started(self) -> _LoopThread:
        """Return the loop's thread. Raises RuntimeError if the calling thread would wait for it for ever."""
        check_not_finalizing()
        if self._is_unreachable():
            raise RuntimeError("a Client that has been used does not survive a fork: make one in the child process")
        with self._lock:
            if self._thread is None:
                thread = _LoopThread(self._hurry)
                thread.open()
                self._thread = thread
            if threading.current_thread() is self._thread:
                raise RuntimeError("a Client must not be called from its own event loop: use AsyncClient")
            return self._thread

    def _is_unreachable(self) -> bool:
        thread = self._thread
        return sys.is_finalizing() if thread is None else not thread.is_reachable

    def _start_for(self, coroutine: Coroutine[Any, Any, Any]) -> _LoopThread:
        try:
            return self.ensure_started()
        except BaseException:
            coroutine.close()
            raise


@contextmanager
def enter_context[S, T](
    loop: BackgroundLoop, manager: AbstractAsyncContextManager[S], convert: Callable[[S], T]
) -> Iterator[T]:
    """Enter an asynchronous context until the `with` block ends or the loop is closed."""
    thread = loop.ensure_started()
    leave = partial(manager.__aexit__, None, None, None)

    async def enter() -> S:
        value = await manager.__aenter__()
        thread.hold(manager, leave)  # From here on it is left, even if Ctrl-C arrives before the `with` block begins.
        return value

    try:
        yield convert(thread.call(enter(), Caller()))
    except BaseException as error:
        is_suppressed = thread.release(manager, partial(manager.__aexit__, type(error), error, error.__traceback__))
        if not is_suppressed:
            raise
    else:
        thread.release(manager, leave)


def iterate[S, T](loop: BackgroundLoop, source: AsyncIterator[S], convert: Callable[[S], T]) -> Iterator[T]:
    """Yield the converted items of an asynchronous iterator. A generator is closed at the end."""

    async def next_item() -> S:
        return await source.__anext__()

    thread = loop.ensure_started()
    if isinstance(source, AsyncGenerator):
        # Left to asyncio, nested generators are all closed at once, which logs an error for each.
        thread.hold(source, source.aclose)
    try:
        while True:
            try:
                item = loop.call(next_item())
            except StopAsyncIteration:
                return
            yield convert(item)
    finally:
        if isinstance(source, AsyncGenerator):
            thread.release(source, source.aclose)


async def _clean_up_or_log(cleanup: Cleanup) -> None:
    try:
        await cleanup()
    except Exception as error:  # noqa: BLE001 - No caller waits for it, and the remaining cleanup must still run.
        LOG.warning("A cleanup failed while the Client was closing: %s", error)
