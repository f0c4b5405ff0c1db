"""Gives clients time to renew their Sandboxes, before a new leader deletes those at their shutdown time.

A leader exits when the API server is down, so a new one may follow an outage, during which no client could renew.
"""

from collections.abc import Iterable
from math import inf

# Sandboxes with a short keep-alive need this, as the default period outlasts such an outage by itself. So it does not
# follow that period: it is the time that a client needs to reconnect and renew a few thousand Sandboxes.
_GRACE_SECONDS = 120.0
# A Sandbox that is overdue for longer gets no grace. So a leader that keeps restarting cannot keep it for ever, and the
# client's `stop`, which sets a time long ago, acts at once.
_MAX_OVERDUE_SECONDS = 900.0


class Grace:
    """Applies to the Sandboxes that existed when this process began to lead."""

    def __init__(self) -> None:
        self._inherited_uids: frozenset[str] = frozenset()
        self._ends_s = -inf

    def begin(self, uids: Iterable[str], now_s: float) -> None:
        self._inherited_uids = frozenset(uids)
        self._ends_s = now_s + _GRACE_SECONDS

    def seconds_left(self, uid: str, overdue_seconds: float, now_s: float) -> float:
        """Return how long a Sandbox may still outlive its shutdown time, or 0."""
        if uid not in self._inherited_uids:
            return 0.0
        seconds_left = min(self._ends_s - now_s, _MAX_OVERDUE_SECONDS - overdue_seconds)
        return max(0.0, seconds_left)
