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
from math import isfinite
from typing import NamedTuple

from sandberth.control.queue.limiter import SLOW_SECONDS, Limiter
from sandberth.control.queue.roundrobin import RoundRobinQueue
from sandberth.kube.api.retries import backoff_seconds

LOG = logging.getLogger(__name__)
_FIRST_BACKOFF_SECONDS = 0.2
_MAX_BACKOFF_SECONDS = 30.0


@dataclass(slots=True)
class _Lane[K: Hashable]:
    keys: RoundRobinQueue[K] = field(default_factory=RoundRobinQueue)
    # Set when a key is queued or done, and when the queue is closed.
    changed: asyncio.Event = field(default_factory=asyncio.Event)


class _Queued(NamedTuple):
    lane_name: str
    since_s: float


class _DelayedAdd(NamedTuple):
    # The time is kept beside the handle, because under uvloop the handle of a very short delay does not have it.
    due_s: float
    handle: asyncio.TimerHandle


class WorkQueue[K: Hashable]:
    """Holds keys to process now or after a delay on the event loop's clock.

    `classify` returns a key's lane and tenant when it is added. The default is one lane, "". Adding a queued key again
    can move it to another lane.

    A key added during processing is processed once more, so no change is lost. Exceptions are logged and retried with
    backoff, so one failing object never stops the others.
    """

    def __init__(
        self, work: Callable[[K], Awaitable[None]], classify: Callable[[K], tuple[str, str]] = lambda _: ("", "")
    ) -> None:
        self._work = work
        self._classify = classify
        self._is_closed = False
        self._lanes: dict[str, _Lane[K]] = defaultdict(_Lane)
        self._queued: dict[K, _Queued] = {}
        self._running: set[K] = set()
        self._changed_while_running: set[K] = set()
        self._timers: dict[K, _DelayedAdd] = {}
        self._consecutive_failures: dict[K, int] = {}
        self.failures = 0

    def __len__(self) -> int:
        return sum(len(lane.keys) for lane in self._lanes.values())

    def waits(self) -> dict[str, tuple[int, float]]:
        """Return the queue length and the longest wait in seconds, for each lane used so far."""
        waits = dict.fromkeys(self._lanes, (0, 0.0))
        if not self._queued:
            return waits
        now_s = asyncio.get_running_loop().time()
        for lane_name, since_s in self._queued.values():
            count, longest = waits[lane_name]
            waits[lane_name] = count + 1, max(longest, now_s - since_s)
        return waits

    def add(self, key: K) -> None:
        """Queue the key for the next free slot."""
        self._cancel_timer(key)
        if key in self._running:
            self._changed_while_running.add(key)
            return
        lane_name, tenant = self._classify(key)
        if self._lane_of(key) == lane_name:
            return  # The key already waits there.
        # If the key waits in another lane, that entry stays behind, and `_serve` skips it.
        self._push(key, lane_name, tenant)

    def add_to_lane(self, key: K, lane_name: str) -> None:
        """Queue the key in a lane for minor work, unless it is queued already. An `add` moves it to its usual lane."""
        if key in self._running:
            self._changed_while_running.add(key)
        elif key not in self._queued:
            _, tenant = self._classify(key)
            self._push(key, lane_name, tenant)

    def add_after(self, key: K, seconds: float) -> None:
        """Queue the key after `seconds`, unless it is already scheduled earlier. Infinity means never."""
        if seconds <= 0:
            self.add(key)
            return
        if not isfinite(seconds):
            return
        loop = asyncio.get_running_loop()
        due_s = loop.time() + seconds
        if key not in self._timers or due_s < self._timers[key].due_s:
            self._cancel_timer(key)
            self._timers[key] = _DelayedAdd(due_s, loop.call_at(due_s, self.add, key))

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

    def _push(self, key: K, lane_name: str, tenant: str) -> None:
        self._queued[key] = _Queued(lane_name, asyncio.get_running_loop().time())
        lane = self._lanes[lane_name]
        lane.keys.push(key, tenant)
        lane.changed.set()

    def _lane_of(self, key: K) -> str | None:
        queued = self._queued.get(key)
        return None if queued is None else queued.lane_name

    def _cancel_timer(self, key: K) -> None:
        timer = self._timers.pop(key, None)
        if timer is not None:
            timer.handle.cancel()

    async def _serve(self, name: str, limiter: Limiter, group: asyncio.TaskGroup) -> None:
        lane = self._lanes[name]
        while not self._is_closed:
            lane.changed.clear()
            while limiter.has_room():
                tenant = lane.keys.next_tenant(limiter.admits)
                if tenant is None:
                    break
                key = lane.keys.pop(tenant)
                if self._lane_of(key) != name:
                    continue  # The key has moved to another lane.
                del self._queued[key]
                self._running.add(key)
                limiter.begin(tenant)
                group.create_task(self._work_on(key, lane, limiter, tenant))
            # Running work frees its shared slot without any event once it counts as hanging, so a full lane polls.
            timeout_seconds = None if limiter.has_room() else SLOW_SECONDS / 2
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_seconds):
                    await lane.changed.wait()

    async def _work_on(self, key: K, lane: _Lane[K], limiter: Limiter, tenant: str) -> None:
        try:
            await self._work(key)
            self._consecutive_failures.pop(key, None)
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
        count = self._consecutive_failures.get(key, 0) + 1
        self._consecutive_failures[key] = count
        self.failures += 1
        pause = backoff_seconds(count, first_seconds=_FIRST_BACKOFF_SECONDS, max_seconds=_MAX_BACKOFF_SECONDS)
        asyncio.get_running_loop().call_later(pause, self.add, key)
