"""Provides a work queue that merges repeated adds of a key and never processes a key twice at once.

Each kind of work has its own lane, so it never waits behind another kind. A lane serves tenants round-robin, as many at
once as its limiter allows.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Hashable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import Generic, TypeVar

from sandberth.control.queue.limiter import SLOW_SECONDS, Limiter
from sandberth.control.queue.roundrobin import RoundRobinQueue
from sandberth.kube.api.retries import backoff_seconds

K = TypeVar("K", bound=Hashable)

LOG = logging.getLogger(__name__)
_FIRST_BACKOFF_SECONDS = 0.2
_LAST_BACKOFF_SECONDS = 30.0


@dataclass(slots=True)
class _Lane(Generic[K]):
    line: RoundRobinQueue[K] = field(default_factory=RoundRobinQueue)
    # Set when a key is queued or done, and when the queue is closed.
    changed: asyncio.Event = field(default_factory=asyncio.Event)


class WorkQueue(Generic[K]):
    """Holds keys to process now or after a delay on the event loop's clock.

    `sort` returns a key's lane and tenant when it is added. The default is one lane, "". Adding a queued key again can
    move it to another lane.

    A key added during processing is processed once more, so no change is lost. Exceptions are logged and retried with
    backoff, so one failing object never stops the others.
    """

    def __init__(
        self, work: Callable[[K], Awaitable[None]], sort: Callable[[K], tuple[str, str]] = lambda _: ("", "")
    ) -> None:
        self._work = work
        self._sort = sort
        self._is_closed = False
        self._lanes: dict[str, _Lane[K]] = defaultdict(_Lane)
        # Maps each queued key to its lane, and to the time when it was queued.
        self._queued: dict[K, tuple[str, float]] = {}
        self._running: set[K] = set()
        self._changed_while_running: set[K] = set()
        # The time is kept beside each handle, because under uvloop the handle of a very short delay does not have it.
        self._timers: dict[K, tuple[float, asyncio.TimerHandle]] = {}
        self._failures: dict[K, int] = {}
        self.failures = 0

    def __len__(self) -> int:
        return sum(len(lane.line) for lane in self._lanes.values())

    def waits(self) -> dict[str, tuple[int, float]]:
        """Return the queue length and the first key's wait in seconds, for each lane used so far."""
        waits = dict.fromkeys(self._lanes, (0, 0.0))
        now_s = asyncio.get_running_loop().time() if self._queued else 0.0
        for name, since_s in self._queued.values():
            count, longest = waits[name]
            waits[name] = count + 1, max(longest, now_s - since_s)
        return waits

    def add(self, key: K) -> None:
        """Queue the key for the next free slot."""
        self._cancel_timer(key)
        if key in self._running:
            self._changed_while_running.add(key)
            return
        name, tenant = self._sort(key)
        if self._lane_of(key) != name:
            self._queued[key] = name, asyncio.get_running_loop().time()
            self._lanes[name].line.push(key, tenant)
            self._lanes[name].changed.set()

    def add_after(self, key: K, seconds: float) -> None:
        """Queue the key after `seconds`, unless it is already scheduled earlier. Infinity means never."""
        if seconds <= 0:
            self.add(key)
        if not 0 < seconds < inf:
            return
        loop = asyncio.get_running_loop()
        moment = loop.time() + seconds
        if key not in self._timers or moment < self._timers[key][0]:
            self._cancel_timer(key)
            self._timers[key] = moment, loop.call_at(moment, self.add, key)

    async def run(self, limiters: Mapping[str, Limiter]) -> None:
        """Process the keys of these lanes until the task is cancelled or the queue is closed."""
        async with asyncio.TaskGroup() as group:
            for name, limiter in limiters.items():
                group.create_task(self._serve(name, limiter, group))

    def close(self) -> None:
        """Accept no more work. `run` returns when the running work is done."""
        self._is_closed = True
        for lane in self._lanes.values():
            lane.changed.set()

    def _lane_of(self, key: K) -> str | None:
        name, _ = self._queued.get(key, (None, 0.0))
        return name

    def _cancel_timer(self, key: K) -> None:
        if key in self._timers:
            self._timers.pop(key)[1].cancel()

    async def _serve(self, name: str, limiter: Limiter, group: asyncio.TaskGroup) -> None:
        lane = self._lanes[name]
        while not self._is_closed:
            lane.changed.clear()
            while limiter.has_room() and (tenant := lane.line.next_tenant(limiter.admits)) is not None:
                key = lane.line.pop(tenant)
                if self._lane_of(key) == name:
                    del self._queued[key]
                    self._running.add(key)
                    limiter.begin(tenant)
                    group.create_task(self._work_on(key, lane, limiter, tenant))
            # Running work frees its shared slot without any event once it counts as hanging.
            with suppress(TimeoutError):
                async with asyncio.timeout(None if limiter.has_room() else SLOW_SECONDS / 2):
                    await lane.changed.wait()

    async def _work_on(self, key: K, lane: _Lane[K], limiter: Limiter, tenant: str) -> None:
        try:
            await self._work(key)
            self._failures.pop(key, None)
        except Exception:
            LOG.exception("Work on %s failed; it will be retried.", key)
            self._retry(key)
        finally:
            limiter.end(tenant)
            lane.changed.set()
            self._running.discard(key)
            if key in self._changed_while_running:
                self._changed_while_running.discard(key)
                self.add(key)

    def _retry(self, key: K) -> None:
        count = self._failures[key] = self._failures.get(key, 0) + 1
        self.failures += 1
        pause = backoff_seconds(count, first=_FIRST_BACKOFF_SECONDS, longest=_LAST_BACKOFF_SECONDS)
        asyncio.get_running_loop().call_later(pause, self.add, key)
