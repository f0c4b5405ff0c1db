"""Decides how long a Sandbox waits before its next attempt. This module does no I/O.

A fingerprint identifies a spec without its lifetime. So a corrected spec ends a wait, but a new lifetime does not.
Computing a fingerprint serializes the spec, so it is done only for a Sandbox that has been rejected.
"""

from dataclasses import dataclass
from random import Random

from sandberth.kube.api.retries import Failure, pause_of, pause_seconds
from sandberth.kube.names import PlacedReason
from sandberth.kube.resources.sandbox import SandboxSpec

_FORGET_LOSSES_AFTER_SECONDS = 600.0


@dataclass(slots=True)
class Backoff:
    """Delays the next attempt of a Sandbox whose creates were rejected, or whose Pods were lost."""

    # The backoff after rejected creates.
    rejections: int = 0
    reason: str = ""
    _fingerprint: int = 0
    _retry_at_s: float = 0.0  # This is 0 if no backoff is set.

    # The backoff after lost Pods.
    _losses: int = 0
    _lost_attempt: int = 0
    _lost_at_s: float = 0.0
    _replace_at_s: float = 0.0

    def is_rejected(self, now_s: float, spec: SandboxSpec) -> bool:
        """Return whether the Sandbox is still in backoff after a rejected Pod, and its spec is unchanged since."""
        return self._retry_at_s > now_s and self._fingerprint == spec.fingerprint

    def seconds_left(self, now_s: float, spec: SandboxSpec) -> float:
        """Return the time until the next attempt may start. It is not positive if that is now."""
        retry_at_s = self._retry_at_s if self.is_rejected(now_s, spec) else 0.0
        return max(retry_at_s, self._replace_at_s) - now_s

    def pause_until(self, retry_at_s: float, reason: PlacedReason, fingerprint: int) -> None:
        """Allow no attempt before `retry_at_s`, unless the Sandbox's spec changes."""
        self._retry_at_s = retry_at_s
        self.reason = reason
        self._fingerprint = fingerprint

    def count_rejection(self, reason: PlacedReason, fingerprint: int, now_s: float, rng: Random) -> float:
        """Count a Pod rejection that is not specific to a node, and return the delay before the next attempt."""
        self.rejections += 1
        pause = pause_of(Failure.REJECTED, self.rejections, rng)
        self.pause_until(now_s + pause, reason, fingerprint)
        return pause

    def forget_rejections(self) -> None:
        """Reset the backoff for rejected Pods to its shortest delay."""
        self.rejections = 0

    def count_loss(self, attempt: int, now_s: float, rng: Random) -> None:
        """Count a lost Pod once. The first is replaced at once, and further ones after growing pauses."""
        if attempt <= self._lost_attempt:
            return
        if now_s - self._lost_at_s >= _FORGET_LOSSES_AFTER_SECONDS:
            self._losses = 0
        self._losses += 1
        self._lost_attempt = attempt
        self._lost_at_s = now_s
        if self._losses > 1:
            self._replace_at_s = now_s + pause_seconds(self._losses - 1, rng)

    def shorten(self, reason: PlacedReason, retry_at_s: float) -> bool:
        """If the backoff has this reason, make it end at `retry_at_s` at the latest and return True."""
        if self.reason != reason or self._retry_at_s == 0:
            return False
        self._retry_at_s = min(self._retry_at_s, retry_at_s)
        return True

    def end(self) -> None:
        """Allow the next attempt at once."""
        self._retry_at_s = 0.0
        self._replace_at_s = 0.0
