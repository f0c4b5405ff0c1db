"""Tells whether warm Pods are being claimed in a burst, so that the refill of pools can wait for its end."""

from dataclasses import dataclass
from math import inf

# A burst of claims (Sandboxes taking warm Pods) is over once no warm Pod has been taken for this long.
_QUIET_SECONDS = 0.1
# Pools delay their refill while Sandboxes take warm Pods in a burst. A burst that lasts this long counts as steady
# load, and the delay ends.
_MAX_BURST_SECONDS = 5.0


@dataclass(slots=True)
class ClaimBursts:
    """The times of the latest series of claims."""

    _first_s: float = -inf
    _last_s: float = -inf

    def add_claim(self, now_s: float) -> None:
        if not self.is_claiming(now_s):
            self._first_s = now_s
        self._last_s = now_s

    def is_claiming(self, now_s: float) -> bool:
        """Return whether a warm Pod was claimed just now."""
        return now_s - self._last_s < _QUIET_SECONDS

    def is_burst(self, now_s: float) -> bool:
        """Return whether claims are under way that began only a few seconds ago."""
        return self.is_claiming(now_s) and now_s - self._first_s < _MAX_BURST_SECONDS
