"""Virtual time: an event heap in microseconds. Simultaneous events run in the order of scheduling."""

import heapq
from collections.abc import Callable
from typing import Any

from sandberth.lab.sim.distributions import MICROSECONDS

TICK_EVENTS = 20_000


class Clock:
    """The virtual time and the pending events of one simulation run."""

    def __init__(self) -> None:
        self.now_us = 0
        self._events: list[tuple[int, int, Callable[[Any], None], Any]] = []
        self._scheduled = 0

    @property
    def now_s(self) -> float:
        """The virtual time in seconds since the run started."""
        return self.now_us / MICROSECONDS

    def at(self, at_us: int, act: Callable[[Any], None], subject: Any = None) -> None:
        self._scheduled += 1
        heapq.heappush(self._events, (at_us, self._scheduled, act, subject))

    def after(self, delay_us: int, act: Callable[[Any], None], subject: Any = None) -> None:
        self.at(self.now_us + delay_us, act, subject)

    def run(self, end_us: int, busy: Callable[[], bool], tick: Callable[[float], None] | None) -> None:
        """Run all events up to `end_us`, and then continue for as long as `busy()` returns True."""
        events = self._events
        count = 0
        while events:
            if events[0][0] > end_us and not busy():
                break
            self.now_us, _, act, subject = heapq.heappop(events)
            act(subject)
            count += 1
            if tick is not None and not count % TICK_EVENTS:
                tick(self.now_s)
        self.now_us = max(self.now_us, end_us)
