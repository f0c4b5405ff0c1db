"""Implements `--ready-when`, the rule that decides from an object's status whether it is ready.

`auto`: condition Ready is True, or the phase is Running or Ready. `condition:NAME`: that condition is True.
`status.PATH=VALUE`: that field has that value. `none`: the status is not asked, a Running Pod is enough.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

_READY_PHASES = ("Running", "Ready")


@dataclass(frozen=True, slots=True)
class Readiness:
    """A rule that decides from an object's status whether the object is ready.

    With `path`, that status field must equal `value`. Otherwise `condition` must be True. If the status lacks that
    condition and `phases` is set, the phase must be Running or Ready.
    """

    condition: str = "Ready"
    phases: bool = True
    path: tuple[str, ...] = ()
    value: str = ""

    def holds(self, status: Any) -> bool:
        """Return whether an object's `status` field shows the object as ready under this readiness rule."""
        if not isinstance(status, Mapping):
            return False
        if self.path:
            return self._value_at(status) == self.value
        conditions = status.get("conditions")
        for each in conditions if isinstance(conditions, list) else ():
            if isinstance(each, Mapping) and each.get("type") == self.condition:
                # If the object has the condition that signals readiness, ignore its phase, which may be out of date.
                return each.get("status") == "True"
        return self.phases and status.get("phase") in _READY_PHASES

    def _value_at(self, status: Mapping[str, Any]) -> str | None:
        found: Any = status
        for key in self.path:
            if not isinstance(found, Mapping) or key not in found:
                return None
            found = found[key]
        return str(found).lower() if isinstance(found, bool) else str(found)


def parse_readiness(text: str) -> Readiness | None:
    """Parse a value of `--ready-when`, returning None for `none`. Raises ValueError if the text is invalid."""
    if text == "none":
        return None
    if text == "auto":
        return Readiness()
    kind, _, name = text.partition(":")
    if kind == "condition" and name:
        return Readiness(condition=name, phases=False)
    path, separator, value = text.partition("=")
    keys = path.split(".")
    if separator and keys[0] == "status" and len(keys) > 1 and all(keys):
        return Readiness(path=tuple(keys[1:]), value=value)
    raise ValueError(f"{text!r} is not one of auto, none, condition:NAME and status.PATH=VALUE")
