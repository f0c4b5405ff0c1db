"""Which reads the API server refuses or answers with errors, and since when: such an operator is not ready."""

from collections.abc import Callable

import msgspec

from sandberth.kube.errors import ApiError, Unreachable

_PATIENCE_SECONDS = 15.0  # roles are replaced and tokens renewed without anybody being locked out
BLIND_SECONDS = 30.0  # while an API server starts, it answers with all kinds of errors


class Access:
    """The refusals in force, by what was read; one answer that is no refusal ends them."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._refused: dict[str, tuple[float, str]] = {}  # what was read -> first refusal, newest message
        self._failing: dict[str, tuple[float, float, str]] = {}  # -> first and last failure in a row, newest message

    @property
    def is_refused(self) -> bool:
        """Whether any read was refused when it was last tried."""
        return bool(self._refused)

    def answered(self, what: str) -> None:
        """A read succeeded."""
        self._failing.pop(what, None)
        self._refused.pop(what, None)

    def failed(self, what: str, error: Exception) -> None:
        """A read failed; an API server that does not answer says nothing about our rights, so nothing changes."""
        first_s, _, _ = self._failing.pop(what, (self._now_s(), 0.0, ""))
        if not isinstance(error, Unreachable) or isinstance(error.__cause__, msgspec.MsgspecError):
            self._failing[what] = first_s, self._now_s(), str(error)
        if not isinstance(error, ApiError):
            return
        if error.status not in {401, 403}:
            self._refused.pop(what, None)
            return
        since, _ = self._refused.get(what, (self._now_s(), ""))
        self._refused[what] = since, str(error)

    def trouble(self) -> str | None:
        """Return what has been refused or failing for long, None where nothing has."""
        for what, (since, message) in self._refused.items():
            if self._now_s() - since >= _PATIENCE_SECONDS:
                return f"reading {what} is refused: {message}"
        for what, (first_s, last_s, message) in self._failing.items():
            if last_s - first_s > BLIND_SECONDS:
                return f"{what} cannot be read: {message}"
        return None
