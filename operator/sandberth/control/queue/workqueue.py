"""A coalescing work queue: a key that is added many times is worked on once, and never twice at the same time.

It has lanes with workers of their own, so work of one sort never waits behind another sort's; in a lane, every tenant
has its turn.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Hashable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from sandberth.control.queue.roundrobin import RoundRobinQueue
from sandberth.kube.retries import backoff_seconds

K = TypeVar("K", bound=Hashable)

LOG = logging.getLogger(__name__)
_FIRST_BACKOFF_SECONDS = 0.2
_LAST_BACKOFF_SECONDS = 30.0


@dataclass(frozen=True, slots=True)
class WorkerPool:
    """How many keys of one sort are worked on at once at most; `gate` may let fewer through."""

    workers: int
    gate: AbstractAsyncContextManager[None] = field(default_factory=nullcontext)


class _Waiting(Generic[K]):
    """The keys that wait in one lane."""

    def __init__(self, is_closed: bool) -> None:
        self.line: RoundRobinQueue[K] = RoundRobinQueue()
        self.count = asyncio.Semaphore(int(is_closed))  # wakes one worker a key, not all of them; one more closes


class WorkQueue(Generic[K]):
    """Keys to work on, now or at a later moment of the event loop's clock.

    `sort` tells the lane and the tenant of a key when it is added; without it there is one lane, "". A key that waits
    and belongs to another lane when it is added again changes over.

    A key added while it is worked on is worked on once more afterwards, so no change is lost. Work that raises is
    logged and tried again with a growing pause: a fault in one object never stops the others.
    """

    def __init__(
        self, work: Callable[[K], Awaitable[None]], sort: Callable[[K], tuple[str, str]] = lambda _: ("", "")
    ) -> None:
        self._work = work
        self._sort = sort
        self._lanes: dict[str, _Waiting[K]] = {}
        # Key -> the lane it waits in, and since when; where another lane shows it too, that is outdated.
        self._queued: dict[K, tuple[str, float]] = {}
        self._running: set[K] = set()
        self._again: set[K] = set()
        self._timers: dict[K, asyncio.TimerHandle] = {}
        self._failures: dict[K, int] = {}
        self._is_closed = False
        self.failures = 0

    def __len__(self) -> int:
        return sum(len(lane.line) for lane in self._lanes.values())

    def waits(self) -> dict[str, tuple[int, float]]:
        """Return how many keys wait in each lane that was ever used, and for how long the first of them, in seconds."""
        waits = dict.fromkeys(self._lanes, (0, 0.0))
        now_s = asyncio.get_running_loop().time() if self._queued else 0.0
        for lane, since_s in self._queued.values():
            count, longest = waits[lane]
            waits[lane] = count + 1, max(longest, now_s - since_s)
        return waits

    @property
    def is_idle(self) -> bool:
        """Whether nothing is queued or running; keys that wait for a later moment do not count."""
        return not len(self) and not self._running

    def add(self, key: K) -> None:
        """Have the key worked on as soon as a worker is free."""
        self._cancel_timer(key)
        if key in self._running:
            self._again.add(key)
            return
        lane, tenant = self._sort(key)
        queued = self._queued.get(key)
        if queued is None or queued[0] != lane:
            self._queued[key] = lane, asyncio.get_running_loop().time()
            waiting = self._lane(lane)
            waiting.line.push(key, tenant)
            waiting.count.release()

    def add_after(self, key: K, seconds: float) -> None:
        """Have the key worked on in `seconds`, or earlier where an earlier moment was asked for."""
        if seconds <= 0:
            self.add(key)
            return
        loop = asyncio.get_running_loop()
        moment = loop.time() + seconds
        timer = self._timers.get(key)
        if timer is not None:
            if timer.when() <= moment:
                return
            timer.cancel()
        self._timers[key] = loop.call_at(moment, self._ring, key)

    async def run(self, lanes: Mapping[str, WorkerPool]) -> None:
        """Work until cancelled, or closed."""
        async with asyncio.TaskGroup() as group:
            for name, lane in lanes.items():
                for _ in range(lane.workers):
                    group.create_task(self._worker(name, lane.gate))

    def close(self) -> None:
        """Take up nothing more: `run` returns once what is under way is done."""
        self._is_closed = True
        for lane in self._lanes.values():
            lane.count.release()

    def _lane(self, name: str) -> _Waiting[K]:
        lane = self._lanes.get(name)
        if lane is None:
            lane = self._lanes[name] = _Waiting(self._is_closed)
        return lane

    def _ring(self, key: K) -> None:
        self._timers.pop(key, None)
        self.add(key)

    def _cancel_timer(self, key: K) -> None:
        timer = self._timers.pop(key, None)
        if timer is not None:
            timer.cancel()

    async def _worker(self, name: str, gate: AbstractAsyncContextManager[None]) -> None:
        lane = self._lane(name)
        while True:
            await lane.count.acquire()
            async with gate:
                if self._is_closed:
                    lane.count.release()  # for the next worker
                    return
                key = lane.line.pop()
                queued = self._queued.get(key)
                if queued is not None and queued[0] == name:
                    del self._queued[key]
                    await self._work_on(key)
            await asyncio.sleep(0)  # work that has nothing to wait for, times thousands, would keep all else waiting

    async def _work_on(self, key: K) -> None:
        self._running.add(key)
        try:
            await self._work(key)
            self._failures.pop(key, None)
        except Exception:
            LOG.exception("Work on %s failed; it is tried again.", key)
            self._retry(key)
        finally:
            self._running.discard(key)
            if key in self._again:
                self._again.discard(key)
                self.add(key)

    def _retry(self, key: K) -> None:
        count = self._failures[key] = self._failures.get(key, 0) + 1
        self.failures += 1
        pause = backoff_seconds(count, first=_FIRST_BACKOFF_SECONDS, longest=_LAST_BACKOFF_SECONDS)
        asyncio.get_running_loop().call_later(pause, self.add, key)
