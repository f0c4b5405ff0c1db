"""The newest snapshot, made at most once in an interval and only when somebody asks for it."""

from collections.abc import Callable
from math import inf


class Newest:
    """One encoded snapshot for all who look: `compose` is called where the last one is an interval old or more."""

    def __init__(self, compose: Callable[[], bytes], now_s: Callable[[], float], interval_seconds: float = 1.0) -> None:
        self._compose = compose
        self._now_s = now_s
        self._interval_seconds = interval_seconds
        self._made_at_s = -inf
        self._message = b""

    def message(self) -> bytes:
        """Return the newest snapshot, made now where it is time for another."""
        now_s = self._now_s()
        if now_s - self._made_at_s >= self._interval_seconds:
            self._made_at_s = now_s
            self._message = self._compose()
        return self._message

    def seconds_to_next(self) -> float:
        """Return how long the one that was returned last stays the newest."""
        return max(0.0, self._made_at_s + self._interval_seconds - self._now_s())
