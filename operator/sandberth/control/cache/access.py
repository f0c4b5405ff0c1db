"""Tracks reads that the API server rejects or fails. If that lasts, the operator is not ready."""

from collections.abc import Callable

import msgspec

from sandberth.kube.api.errors import ApiError, Unreachable

# Reads may fail with 401 or 403 for this long, as they do while an RBAC role is replaced or a token is renewed.
_GRACE_SECONDS = 15.0
BLIND_SECONDS = 30.0  # Tolerate failing reads this long, because a starting API server returns all kinds of errors.


class Access:
    """Tracks the resources whose reads are rejected. Any response other than 401 or 403 clears a rejection."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        # For each resource: the time of the first rejected read, and the latest error message.
        self._rejected: dict[str, tuple[float, str]] = {}
        # For each resource: the times of the first and last consecutive failure, and the latest error message.
        self._failing: dict[str, tuple[float, float, str]] = {}

    @property
    def is_refused(self) -> bool:
        """Whether the last read of any resource was rejected."""
        return bool(self._rejected)

    def record_success(self, what: str) -> None:
        self._failing.pop(what, None)
        self._rejected.pop(what, None)

    def record_failure(self, what: str, error: Exception) -> None:
        """Record a failed read. A missing response does not clear an earlier rejection."""
        first_s, _, _ = self._failing.pop(what, (self._now_s(), 0.0, ""))
        if not isinstance(error, Unreachable) or isinstance(error.__cause__, msgspec.MsgspecError):
            self._failing[what] = first_s, self._now_s(), str(error)
        if not isinstance(error, ApiError):
            return
        if error.status not in {401, 403}:
            self._rejected.pop(what, None)
            return
        since, _ = self._rejected.get(what, (self._now_s(), ""))
        self._rejected[what] = since, str(error)

    def problem(self) -> str | None:
        """Describe a read that has long been rejected or failing, or return None."""
        for what, (since, message) in self._rejected.items():
            if self._now_s() - since >= _GRACE_SECONDS:
                return f"reading {what} is rejected: {message}"
        for what, (first_s, last_s, message) in self._failing.items():
            if last_s - first_s > BLIND_SECONDS:
                return f"{what} cannot be read: {message}"
        return None
