"""Virtual time: an event heap in microseconds. Simultaneous events run in the order of scheduling."""

import heapq
from collections.abc import Callable
from typing import Any

from sandberth.sim.distributions import MICROSECONDS

TICK_EVENTS = 20_000


class Clock:
    """The time of one run and its events."""

    def __init__(self) -> None:
        self.now_us = 0
        self._events: list[tuple[int, int, Callable[[Any], None], Any]] = []
        self._asked = 0

    @property
    def now_s(self) -> float:
        """Seconds since the start."""
        return self.now_us / MICROSECONDS

    def at(self, at_us: int, act: Callable[[Any], None], subject: Any = None) -> None:
        """Schedule `act(subject)` for `at_us`, or for now if that has passed."""
        self._asked += 1
        heapq.heappush(self._events, (at_us, self._asked, act, subject))

    def after(self, delay_us: int, act: Callable[[Any], None], subject: Any = None) -> None:
        """Schedule `act(subject)` for `delay_us` from now."""
        self.at(self.now_us + delay_us, act, subject)

    def run(self, end_us: int, busy: Callable[[], bool], tick: Callable[[float], None] | None) -> None:
        """Run all events up to `end_us`, and longer while `busy()`."""
        events, count = self._events, 0
        while events:
            if events[0][0] > end_us and not busy():
                break
            self.now_us, _, act, subject = heapq.heappop(events)
            act(subject)
            count += 1
            if tick is not None and not count % TICK_EVENTS:
                tick(self.now_s)
        self.now_us = max(self.now_us, end_us)
