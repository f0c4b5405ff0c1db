"""Tells a readiness probe that fails for a moment from one that fails for long, or most of the time."""

from typing import NamedTuple, Self

MAX_UNREADY_SECONDS = 60.0


class Unreadiness(NamedTuple):
    """Counts the seconds for which a Pod was unready, and counts down again while it is ready."""

    seconds: float
    seen_s: float
    is_ready: bool

    @property
    def has_lasted(self) -> bool:
        return self.seconds >= MAX_UNREADY_SECONDS

    def updated(self, now_s: float, *, is_ready: bool) -> Self:
        elapsed = now_s - self.seen_s
        seconds = self.seconds - elapsed if self.is_ready else self.seconds + elapsed
        bounded = min(max(seconds, 0.0), MAX_UNREADY_SECONDS)
        return self._replace(seconds=bounded, seen_s=now_s, is_ready=is_ready)
