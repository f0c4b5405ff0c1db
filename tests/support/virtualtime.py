"""An event loop whose clock jumps to the next timer, so that hours of waiting take no time."""

import asyncio
import selectors
from functools import wraps


class _JumpingSelector(selectors.DefaultSelector):
    now_s = 1000.0

    def select(self, timeout=None):
        assert timeout is not None, "every task waits, and no timer is set"
        self.now_s += timeout + 1e-6  # As in real time, a timer never fires at its exact moment.
        return []


class _VirtualLoop(asyncio.SelectorEventLoop):
    def __init__(self):
        self._jumping = _JumpingSelector()
        super().__init__(self._jumping)

    def time(self):
        return self._jumping.now_s


def run_in_virtual_time(coroutine):
    with asyncio.Runner(loop_factory=_VirtualLoop) as runner:
        return runner.run(coroutine)


def in_virtual_time(test):
    """Turn an async test into a plain one that runs on such a loop."""

    @wraps(test)
    def run(*arguments, **fixtures):
        run_in_virtual_time(test(*arguments, **fixtures))

    return run


def pause(seconds=600):
    """Let the running event loop, virtual or not, find that it has not run for so long."""
    loop = asyncio.get_running_loop()
    earlier_time = loop.time
    loop.time = lambda: earlier_time() + seconds
