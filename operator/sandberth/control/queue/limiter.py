"""How many requests of one sort are under way at once: as many as the API server answers well.

More by one a round while answers come quickly, half as many when the server says that it is busy (TCP's additive
increase, multiplicative decrease): what it cannot take now waits here, where its order is fair, and not in the server.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from types import TracebackType

_SLOW_SECONDS = 1.0
_SLOWER = 0.8
_BUSY = 0.5
_ONE_STEP_SECONDS = 0.25  # answers to requests that were sent together are one piece of news


class Limiter:
    """A gate that lets at most `limit` through at once, between `least` and `most`; an async context manager.

    `clock` gives seconds; `answered` says how the last request went.
    """

    def __init__(self, most: int, *, least: int = 2, clock: Callable[[], float] = time.monotonic) -> None:
        self.most, self._least = most, min(least, most)
        self.limit = float(most)
        self.under_way = 0
        self._clock = clock
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._slowed_at = -_ONE_STEP_SECONDS

    @property
    def asked_for(self) -> int:
        """How many are under way or wait to be let in."""
        return self.under_way + len(self._waiting)

    async def __aenter__(self) -> None:
        while self.under_way >= int(self.limit):
            turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiting.append(turn)
            try:
                await turn
            except asyncio.CancelledError:
                self._let_in()  # a turn that was given to this one is not lost
                raise
        self.under_way += 1

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.under_way -= 1
        self._let_in()

    def answered(self, seconds: float, *, busy: bool = False) -> None:
        """Learn how long an answer took, and whether it was that the server is too busy (or none at all)."""
        if not busy and seconds <= _SLOW_SECONDS:
            self.limit = min(float(self.most), self.limit + 1 / self.limit)
            self._let_in()
            return
        now = self._clock()
        if now - self._slowed_at >= _ONE_STEP_SECONDS:
            self._slowed_at = now
            self.limit = max(float(self._least), self.limit * (_BUSY if busy else _SLOWER))

    def _let_in(self) -> None:
        free = int(self.limit) - self.under_way
        while free > 0 and self._waiting:
            turn = self._waiting.popleft()
            if not turn.done():
                turn.set_result(None)
                free -= 1
