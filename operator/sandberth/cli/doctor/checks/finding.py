"""The result of one check of `sandberth doctor`."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

_SHOWN = 5


class Severity(StrEnum):
    """The severity of a finding. A skipped check could not read its input."""

    OK = "ok"
    SKIPPED = "skipped"
    WARNING = "warning"
    ERROR = "error"


@dataclass(frozen=True, slots=True)
class Finding:
    """A check's message and suggested fix; `fix` is "" if nothing is wrong."""

    severity: Severity
    check: str
    message: str
    fix: str = ""


def ok(check: str, message: str) -> Finding:
    return Finding(Severity.OK, check, message)


def warning(check: str, message: str, fix: str) -> Finding:
    """Return a finding for a problem that does not prevent placement."""
    return Finding(Severity.WARNING, check, message, fix)


def error(check: str, message: str, fix: str) -> Finding:
    """Return a finding for a problem that stops Sandberth from working."""
    return Finding(Severity.ERROR, check, message, fix)


def some(names: Sequence[str]) -> str:
    """Return the first few names, and how many more there are."""
    more = len(names) - _SHOWN
    return ", ".join(names[:_SHOWN]) + (f" and {more} more" if more > 0 else "")
