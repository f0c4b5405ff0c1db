"""Tracks reads that the API server rejects or fails. If that lasts, the operator is not ready."""

from collections.abc import Callable
from typing import NamedTuple

import msgspec

from sandberth.kube.api.errors import ApiError, Unreachable

# Reads may fail with 401 or 403 for this long, as they do while an RBAC role is replaced or a token is renewed.
_MAX_REJECTION_SECONDS = 15.0
# Reads may fail in other ways for this long, because a starting API server returns all kinds of errors.
MAX_READ_FAILURE_SECONDS = 30.0


class _Rejections(NamedTuple):
    """Reads of one resource that got a 401 or 403."""

    first_s: float
    last_message: str


class _Failures(NamedTuple):
    """Consecutive reads of one resource that got an error or a malformed response."""

    first_s: float
    last_s: float
    last_message: str


class Access:
    """Tracks the resources whose reads are rejected. Any response other than 401 or 403 clears a rejection."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._rejected: dict[str, _Rejections] = {}
        self._failing: dict[str, _Failures] = {}

    @property
    def is_rejected(self) -> bool:
        """Whether the last read of any resource was rejected."""
        return bool(self._rejected)

    def record_success(self, what: str) -> None:
        self._failing.pop(what, None)
        self._rejected.pop(what, None)

    def record_failure(self, what: str, error: Exception) -> None:
        """Record a failed read. A missing response does not clear an earlier rejection."""
        self._update_failures(what, error)
        if isinstance(error, ApiError):
            self._update_rejections(what, error)

    def problem(self) -> str | None:
        """Describe a read that has long been rejected or failing, or return None."""
        for what, rejections in self._rejected.items():
            if self._now_s() - rejections.first_s >= _MAX_REJECTION_SECONDS:
                return f"reading {what} is rejected: {rejections.last_message}"
        for what, failures in self._failing.items():
            if failures.last_s - failures.first_s > MAX_READ_FAILURE_SECONDS:
                return f"{what} cannot be read: {failures.last_message}"
        return None

    def _update_failures(self, what: str, error: Exception) -> None:
        now_s = self._now_s()
        earlier = self._failing.pop(what, None)
        if _is_unanswered(error):
            return  # An unreachable API server says nothing about this replica, so it ends the series of failures.
        first_s = now_s if earlier is None else earlier.first_s
        self._failing[what] = _Failures(first_s, self._now_s(), str(error))

    def _update_rejections(self, what: str, error: ApiError) -> None:
        if error.status not in {401, 403}:
            self._rejected.pop(what, None)
            return
        first_s = self._now_s()
        if (earlier := self._rejected.get(what)) is not None:
            first_s = earlier.first_s
        self._rejected[what] = _Rejections(first_s, str(error))


def _is_unanswered(error: Exception) -> bool:
    # `Unreachable` is also raised for a response that cannot be decoded.
    is_malformed = isinstance(error.__cause__, msgspec.MsgspecError)
    return isinstance(error, Unreachable) and not is_malformed
