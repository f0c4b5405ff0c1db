"""Builds the dashboard's snapshot on demand, at most once per interval."""

from collections.abc import Callable
from math import inf


class SnapshotCache:
    """Caches the dashboard's encoded snapshot for all browsers. `compose` rebuilds it at most once per interval."""

    def __init__(self, compose: Callable[[], bytes], now_s: Callable[[], float], interval_seconds: float = 1.0) -> None:
        self._compose = compose
        self._now_s = now_s
        self._interval_seconds = interval_seconds
        self._built_at_s = -inf
        self._snapshot = b""

    def refresh(self) -> bytes:
        """Rebuild the dashboard's snapshot if it has expired, and return it."""
        now_s = self._now_s()
        if now_s - self._built_at_s >= self._interval_seconds:
            self._built_at_s = now_s
            self._snapshot = self._compose()
        return self._snapshot

    def seconds_until_expiry(self) -> float:
        return max(0.0, self._built_at_s + self._interval_seconds - self._now_s())
