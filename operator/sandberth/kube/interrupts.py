"""Handles Ctrl-C and a closed terminal, and protects cleanup from them."""

import asyncio
import os
import signal
import stat
import threading
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from types import FrameType
from typing import Any

from sandberth.kube import eventloop

Handler = Callable[[int, FrameType | None], object]


def endings() -> list[signal.Signals]:
    """Return SIGTERM, and also SIGHUP unless it is ignored (as under nohup) or unavailable (as on Windows)."""
    if hasattr(signal, "SIGHUP") and signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        return [signal.SIGTERM, signal.SIGHUP]
    return [signal.SIGTERM]


def _leave_terminal() -> None:
    """Stop writing to a closed terminal, because a failed write would abort the cleanup."""
    for descriptor in (1, 2):
        with suppress(OSError):
            if stat.S_ISCHR(os.fstat(descriptor).st_mode):
                os.dup2(os.open(os.devnull, os.O_WRONLY), descriptor)


@contextmanager
def handled_by(handler: Handler | signal.Handlers, numbers: Iterable[signal.Signals] = ()) -> Iterator[None]:
    """Set the handler of these signals during a block. By default, they are Ctrl-C and the `endings`."""
    if threading.current_thread() is not threading.main_thread():  # Only the main thread can set signal handlers.
        yield
        return

    def handle(number: int, frame: FrameType | None) -> None:
        # Identify SIGHUP by its name, because the constant signal.SIGHUP does not exist on Windows.
        if signal.Signals(number).name == "SIGHUP":
            _leave_terminal()
        if callable(handler):
            handler(number, frame)

    chosen = handle if callable(handler) else handler
    previous = {number: signal.signal(number, chosen) for number in numbers or (signal.SIGINT, *endings())}
    try:
        yield
    finally:
        for number, former in previous.items():
            signal.signal(number, former)


def undisturbed() -> AbstractContextManager[None]:
    """Protect cleanup, and the programs that it runs, from a second Ctrl-C."""
    return handled_by(signal.SIG_IGN)


@contextmanager
def postponed(notify: Callable[[], object] = lambda: None) -> Iterator[None]:
    """Let a signal take effect only after the block. `notify` is called at once for each signal."""
    received: list[int] = []

    def note(number: int, _: FrameType | None) -> None:
        received.append(number)
        notify()

    try:
        with handled_by(note):
            yield
    finally:
        if received:
            signal.raise_signal(received[0])


def run_cancellable[T](main: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Run `main` on a new event loop. A signal cancels it, and takes effect once it has ended."""
    # `loop.add_signal_handler` is not used, because a closing loop leaves SIGTERM and SIGHUP fatal.
    with asyncio.Runner(loop_factory=eventloop.new_loop) as runner:
        loop = runner.get_loop()
        task = loop.create_task(main())
        with postponed(lambda: loop.call_soon_threadsafe(task.cancel)):
            return loop.run_until_complete(task)


def run_with_cleanup[T](work: Callable[[ExitStack], T]) -> T:
    """Run `work`, which signals interrupt with KeyboardInterrupt, and then the cleanup that it has put on the stack.

    No signal can prevent or interrupt that cleanup. A context manager could not promise this, because Python handles
    signals on entering any function, `__exit__` included.
    """
    is_working = True

    def interrupt(*_: object) -> None:
        if is_working:
            raise KeyboardInterrupt

    with handled_by(interrupt), ExitStack() as cleanup:
        try:
            return work(cleanup)
        finally:
            is_working = False
