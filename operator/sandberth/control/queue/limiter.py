"""Limits how much work of one kind runs at once, and adapts that limit to the API server's responses.

A limit grows by one per round of fast responses and shrinks when they are not (TCP's additive increase, multiplicative
decrease). Excess work waits in the operator, in a fair order, and not in the server.

A webhook can make one tenant (a namespace) slow while the server is idle. So each tenant has a limit of its own besides
the shared one, which only a busy server lowers. And work that hangs leaves its shared slots to the other tenants.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from math import inf

SLOW_SECONDS = 1.0
HANGING_FACTOR = 3  # Including the work that hangs, at most this many times `most` runs at once.
_SLOWER = 0.8
_BUSY = 0.5
# A limit is lowered at most once per this interval, so simultaneous slow responses count as one.
_ONE_STEP_SECONDS = 0.25
_FORGOTTEN_SECONDS = 120.0


@dataclass(slots=True)
class _Limit:
    value: float
    lowered_s: float = -inf
    webhook_failure: str = ""

    def lower(self, factor: float, least: int, now_s: float) -> None:
        if now_s - self.lowered_s >= _ONE_STEP_SECONDS:
            self.value = max(float(least), self.value * factor)
            self.lowered_s = now_s

    def increase(self, most: int) -> None:
        self.value = min(float(most), self.value + 1 / self.value)


@dataclass(slots=True)
class _Running:
    count: int
    progress_s: float  # When the tenant last finished something, or else began.


class Limiter:
    """Admits between `least` and `most` pieces of work at once. Only `adjust` lowers the limit."""

    def __init__(self, most: int, *, least: int = 2, clock: Callable[[], float] = time.monotonic) -> None:
        self.most = most
        self._least = min(least, most)
        self.in_flight = 0
        self._clock = clock
        self._shared = _Limit(float(most))
        self._lowered: dict[str, _Limit] = {}  # Only tenants whose own limit is below `most` have an entry.
        self._running: dict[str, _Running] = {}

    @property
    def limit(self) -> float:
        """The lowest limit in force, whether it is shared or a working tenant's own."""
        return min([self._shared.value, *map(self._limit_of, self._running)])

    def has_room(self) -> bool:
        if self.in_flight < int(self._shared.value):
            return True
        hanging = sum(running.count for running in self._running.values() if self._hangs(running))
        return self.in_flight - hanging < int(self._shared.value) and self.in_flight < HANGING_FACTOR * self.most

    def admits(self, tenant: str) -> bool:
        """Return whether a tenant is below its own limit."""
        return tenant not in self._running or self._running[tenant].count < int(self._limit_of(tenant))

    def webhook_failure(self, tenant: str) -> str:
        """Return the error of a webhook that has failed the tenant's last request, or "" if there is no recent one."""
        own = self._lowered.get(tenant)
        return own.webhook_failure if own is not None and self._clock() - own.lowered_s < _FORGOTTEN_SECONDS else ""

    def is_blocked(self, tenant: str) -> bool:
        """Return whether a tenant's new work would fail, or wait behind work that hangs."""
        return bool(self.webhook_failure(tenant)) or (not self.admits(tenant) and self._hangs(self._running[tenant]))

    def begin(self, tenant: str) -> None:
        """Take a slot."""
        self.in_flight += 1
        self._running.setdefault(tenant, _Running(0, self._clock())).count += 1

    def end(self, tenant: str) -> None:
        """Free a slot."""
        self.in_flight -= 1
        running = self._running[tenant]
        running.count = running.count - 1
        running.progress_s = self._clock()
        if not running.count:
            del self._running[tenant]

    def adjust(self, tenant: str, seconds: float, *, busy: bool = False, webhook_failure: str = "") -> None:
        """Adjust the limits to a request's duration. `busy` means overload or no response."""
        now_s = self._clock()
        own = self._lowered.get(tenant)
        if not busy and not webhook_failure and seconds <= SLOW_SECONDS:
            self._shared.increase(self.most)
            if own is not None:
                own.increase(self.most)
                own.webhook_failure = ""
                if own.value == self.most:
                    del self._lowered[tenant]
            return
        if own is None:
            recent = {name: each for name, each in self._lowered.items() if now_s - each.lowered_s < _FORGOTTEN_SECONDS}
            own = _Limit(float(self.most))
            self._lowered = recent | {tenant: own}
        own.webhook_failure = webhook_failure
        own.lower(0.0 if webhook_failure else _BUSY if busy else _SLOWER, self._least, now_s)
        if busy:
            self._shared.lower(_BUSY, self._least, now_s)

    def _limit_of(self, tenant: str) -> float:
        return self._lowered[tenant].value if tenant in self._lowered else self.most

    def _hangs(self, running: _Running) -> bool:
        return self._clock() - running.progress_s >= SLOW_SECONDS
