"""The state machine of one candidate for a Lease, without I/O or a clock.

The holder renews the Lease. Others consider it expired when they have seen no change for its duration, so clocks of
different machines are never compared. The holder leads for four fifths of the duration, counted from before it sent its
last successful renewal. It therefore exits before another candidate may take the Lease.

Source: the semantics of client-go's leaderelection.
"""

from dataclasses import dataclass
from math import inf


@dataclass(frozen=True, slots=True)
class Timing:
    """Intervals derived from the Lease duration, in seconds."""

    duration_seconds: float

    @property
    def renew_seconds(self) -> float:
        return self.duration_seconds / 6

    @property
    def deadline_seconds(self) -> float:
        """How long the holder may write after the start of its last renewal. Then it exits."""
        return self.duration_seconds * 4 / 5

    @property
    def call_seconds(self) -> float:
        """The longest that one request about the Lease may take.

        The limit lets a busy API server take seconds, and still leaves time for one retry after a hung connection.
        """
        return self.duration_seconds * 9 / 20

    @property
    def poll_seconds(self) -> float:
        return min(1.0, self.duration_seconds / 10)

    @property
    def retry_seconds(self) -> float:
        return min(0.5, self.duration_seconds / 20)


@dataclass(frozen=True, slots=True)
class LeaseRecord:
    """A stored Lease. `version` changes with every write; `holder` is "" after a release."""

    version: str
    holder: str
    duration_seconds: float


@dataclass(frozen=True, slots=True)
class Sleep:
    seconds: float


@dataclass(frozen=True, slots=True)
class Read:
    """Read the Lease consistently."""


@dataclass(frozen=True, slots=True)
class Write:
    """The step that acquires or renews the Lease. `replaces` is the stored Lease, or None to create one."""

    replaces: LeaseRecord | None


@dataclass(frozen=True, slots=True)
class Leave:
    """Leadership is lost: the process must end."""

    reason: str


Step = Sleep | Read | Write | Leave


class LeaseCandidate:
    """Competes for the Lease. `advance` returns the next step, and the `record_*` methods receive its result."""

    def __init__(self, identity: str, timing: Timing) -> None:
        self.identity = identity
        self.timing = timing
        self.leads = False
        self.valid_until_s = -inf  # The leader must not write after this time.
        self._record: LeaseRecord | None = None
        self._was_read = False
        self._is_current = False  # Whether the Lease in `_record` is fresh enough to act on without reading it again.
        self._expiry_s = -inf  # The time at which the Lease expires unless it is renewed.
        self._next_try_s = -inf

    def advance(self, now_s: float) -> Step:
        if self.leads:
            return self._advance_as_leader(now_s)
        if now_s < self._next_try_s:
            return Sleep(self._next_try_s - now_s)
        if not self._is_current:
            return Read()
        # Each read of the Lease is used for one decision only, so the next decision reads it again.
        self._is_current = False
        if self._is_free(now_s):
            return Write(self._record)
        self._next_try_s = min(now_s + self.timing.poll_seconds, self._expiry_s)
        return Sleep(self._next_try_s - now_s)

    def record_read(self, record: LeaseRecord | None, now_s: float) -> None:
        """Record the response to a read; None if there is no Lease."""
        has_changed = not self._was_read or record != self._record
        if has_changed:
            self._expiry_s = now_s + self._seconds_until_expiry(record)
        self._was_read = True
        self._is_current = True
        self._record = record

    def record_write(self, record: LeaseRecord, sent_at_s: float) -> None:
        """Record a write that its response or a later read confirmed. `sent_at_s` is from before it was sent."""
        self._record = record
        self._was_read = True
        self._is_current = True
        self.leads = True
        self.valid_until_s = sent_at_s + self.timing.deadline_seconds
        self._next_try_s = sent_at_s + self.timing.renew_seconds

    def record_failure(self, now_s: float) -> None:
        """Schedule a new read after a failure, an unknown outcome or a conflict."""
        self._is_current = False
        self._next_try_s = now_s + self.timing.retry_seconds

    def _advance_as_leader(self, now_s: float) -> Step:
        if now_s >= self.valid_until_s:
            return Leave("the Lease could not be renewed in time")
        if now_s < self._next_try_s:
            return Sleep(min(self._next_try_s, self.valid_until_s) - now_s)
        if not self._is_current:
            return Read()
        if self._record is not None and self._record.holder != self.identity:
            return Leave(f"the Lease is held by {self._record.holder or 'nobody'}")
        return Write(self._record)

    def _seconds_until_expiry(self, record: LeaseRecord | None) -> float:
        """Return how long to wait before taking a Lease that has just changed to `record`."""
        # If the Lease was deleted, its last holder may still act as the leader, so wait for a full Lease duration.
        last_known = self._record if record is None else record
        if last_known is None or last_known.holder == "":
            return 0.0
        return last_known.duration_seconds

    def _is_free(self, now_s: float) -> bool:
        """Return whether the Lease is released, expired by our clock, or ours after an unanswered write."""
        if self._record is not None and self._record.holder in {"", self.identity}:
            return True
        return now_s >= self._expiry_s
