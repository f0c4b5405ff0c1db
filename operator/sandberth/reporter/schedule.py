"""Schedules reports: all nodes in one tick per interval, or staggered over the interval.

The clock is monotonic. If a tick overruns, the missed ticks are skipped.
"""

import asyncio
import logging
import time
import zlib
from collections.abc import Awaitable, Callable
from contextlib import suppress

from sandberth.reporter.problemlog import ProblemLog
from sandberth.reporter.settings import ReportPhase

LOG = logging.getLogger(__name__)
Tick = Callable[[frozenset[int] | None], Awaitable[None]]

_MAX_SLOTS = 100
_MIN_SLOT_SECONDS = 0.1


def slot_of(node_name: str, slots: int) -> int:
    """Return in which of the report interval's `slots` equal parts a node reports. It is the same in every process."""
    return zlib.crc32(node_name.encode()) % slots


class Schedule:
    """Divides the report interval into time slots, and calls a function with the slots whose nodes are due to report.

    The function gets None if all nodes are due, and an empty set if only the nodes that were never reported are.
    """

    def __init__(
        self,
        interval_seconds: float,
        phase: ReportPhase = ReportPhase.SYNC,
        clock: Callable[[], float] = time.monotonic,
        *,
        early_seconds: float = 0.0,
    ) -> None:
        most = min(_MAX_SLOTS, int(interval_seconds / _MIN_SLOT_SECONDS))
        self.slots = max(1, most) if phase is ReportPhase.STAGGERED else 1
        self._slot_seconds = interval_seconds / self.slots
        self._clock = clock
        self._early_seconds = early_seconds
        self._is_triggered = False
        self._has_new_nodes = False
        self._woken = asyncio.Event()
        self._slow_ticks = ProblemLog(LOG, "Ticks are on time again.")

    def trigger(self) -> None:
        """Report all nodes now, or after the running report, and restart the interval."""
        self._is_triggered = True
        self._woken.set()

    def wake(self) -> None:
        """Report the nodes that were never reported as soon as possible, without restarting the interval."""
        self._has_new_nodes = True
        self._woken.set()

    async def run(self, tick: Tick) -> None:
        """Call `tick` immediately for all nodes, and then on schedule until cancelled.

        The schedule shifts by `early_seconds` from the second tick on, which spreads processes that started together.
        """
        early_seconds = self._early_seconds
        while True:
            self._is_triggered = self._has_new_nodes = False
            start = self._clock() - early_seconds
            early_seconds = 0.0
            await tick(None)
            await self._follow(start, tick)

    async def _follow(self, start: float, tick: Tick) -> None:
        """Call `tick` as each time slot of the report interval is due, until `trigger` restarts the interval."""
        index = 0  # The report interval is divided into time slots. `index` counts the slots handled since `start`.
        while True:
            following = int((self._clock() - start) / self._slot_seconds) + 1
            if following - index > self.slots:
                self._slow_ticks.begin("slow", "A tick takes longer than the interval; ticks are skipped.")
            else:
                self._slow_ticks.end()
            await self._report_new_nodes_until(start + following * self._slot_seconds, tick)
            if self._is_triggered:
                return
            self._has_new_nodes = False  # Every tick includes them.
            await tick(frozenset(number % self.slots for number in range(index + 1, following + 1)))
            index = following

    async def _report_new_nodes_until(self, deadline: float, tick: Tick) -> None:
        await self._wait(deadline)
        while self._has_new_nodes and not self._is_triggered and self._clock() < deadline:
            self._has_new_nodes = False
            await tick(frozenset())
            await self._wait(deadline)

    async def _wait(self, deadline: float) -> None:
        """Wait until the deadline, or until `trigger` or `wake` is called."""
        self._woken.clear()
        if self._is_triggered or self._has_new_nodes:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(max(0.0, deadline - self._clock())):
                await self._woken.wait()
