"""The permission to write. It is checked before every write and expires by the clock alone."""

import asyncio
import time
from collections.abc import Callable
from math import inf

from sandberth.core.errors import SandberthError


class NotLeading(SandberthError):  # noqa: N818 - The name describes a state.
    """A write request was not sent, because this process is not, or is no longer, the leader."""


def clock() -> float:
    """Return the seconds since boot. Unlike the monotonic clock, this includes time while the machine is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Leadership:
    """Says whether this process may write: always without leader election, and otherwise while it holds the Lease."""

    def __init__(self, *, uses_election: bool, now_s: Callable[[], float] = clock) -> None:
        self.uses_election = uses_election
        self._now_s = now_s
        self._valid_until_s = -inf if uses_election else inf
        self.is_over = False  # True once this process has deliberately given up leadership.
        self._became_leader = asyncio.Event()
        if not uses_election:
            self._became_leader.set()

    @property
    def holds(self) -> bool:
        """Whether a write may be sent at this moment."""
        return self.seconds_left > 0

    @property
    def seconds_left(self) -> float:
        """How long this process may write without a renewal; 0 or less if it may not."""
        return -inf if self.is_over else self._valid_until_s - self._now_s()

    async def wait_until_leading(self) -> None:
        await self._became_leader.wait()

    def extend(self, valid_until_s: float) -> None:
        """Allow writes until `valid_until_s`, because the Lease was acquired or renewed."""
        self._valid_until_s = valid_until_s
        self._became_leader.set()

    def end(self) -> None:
        """Forbid all further writes."""
        self.is_over = True

    def check(self) -> None:
        """Raise NotLeading unless this process may write."""
        if not self.holds:
            raise NotLeading("this operator does not lead; nothing was sent")
