"""An adaptive concurrency limit for one kind of request.

The limit grows by one per round of fast responses and halves when the API server is busy (TCP's additive increase,
multiplicative decrease). Excess requests wait here, in a fair order, and not in the server.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from types import TracebackType

_SLOW_SECONDS = 1.0
_SLOWER = 0.8
_BUSY = 0.5
_ONE_STEP_SECONDS = 0.25  # responses to concurrent requests lower the limit only once


class Limiter:
    """An async context manager that admits `limit` requests at once, between `least` and `most`.

    `clock` returns seconds. Call `answered` after each request.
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
        """The number of requests in flight or waiting."""
        return self.under_way + len(self._waiting)

    async def __aenter__(self) -> None:
        while self.under_way >= int(self.limit):
            turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiting.append(turn)
            try:
                await turn
            except asyncio.CancelledError:
                self._let_in()  # pass a granted slot on to the next waiter
                raise
        self.under_way += 1

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.under_way -= 1
        self._let_in()

    def answered(self, seconds: float, *, busy: bool = False) -> None:
        """Adjust the limit to a request's duration. `busy` means overload or no response."""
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
