"""Measures the most memory that a Sandbox has held, for `status.heldMemory`. Placement uses none of this.

    report      1      2      3      4      5      6
    sample    0.3Gi   9Gi   0.3Gi  5.6Gi  5.9Gi  0.3Gi
    held        -      -      -      -     6Gi    6Gi

A sample counts only as far as the one before it confirms it, because a memory limit is enough for a brief peak.
"""

from dataclasses import dataclass

# Each rise costs a status write. So a Sandbox that stays near its reservation gets no record, and one that keeps
# growing gets four for each doubling.
_MIN_RATIO_TO_RESERVED = 1.25
_SIGNIFICANT_BITS = 3


@dataclass(slots=True)
class HeldMemory:
    """Follows the samples of one Sandbox, through all its attempts."""

    highest_bytes: int = 0  # It is rounded up, and 0 until the Sandbox has held well over its reservation.
    _attempt_id: str = ""
    _last_bytes: int = 0

    def add_sample(self, attempt_id: str, used_bytes: int, *, reserved_bytes: int) -> None:
        """Take the Sandbox's usage from a new report. Pass 0 if that report has no sample of it."""
        is_same_attempt = attempt_id == self._attempt_id
        confirmed_bytes = min(self._last_bytes, used_bytes) if is_same_attempt else 0
        if confirmed_bytes > _MIN_RATIO_TO_RESERVED * reserved_bytes:
            self.highest_bytes = max(self.highest_bytes, _rounded_up(confirmed_bytes))
        self._attempt_id = attempt_id
        self._last_bytes = used_bytes


def _rounded_up(amount: int) -> int:
    """Round up to 4, 5, 6 or 7 times a power of two."""
    dropped_bits = max(0, amount.bit_length() - _SIGNIFICANT_BITS)
    step = 1 << dropped_bits
    return -(-amount // step) * step
