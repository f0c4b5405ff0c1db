"""Tells whether Sandboxes wait for the same cause, for the log, the dashboard and `sandberth doctor`."""

import re

from sandberth.control.telemetry.redaction import redact_wait

Cause = frozenset[str]

_SEPARATORS = re.compile(r"[\s,;:]+")
# Counts, amounts such as "requests.cpu=2" or "4Gi", and the UID of a Pod.
_DETAIL = re.compile(r"\d[\d.]*[A-Za-z]{0,2}|.*=.*|[-0-9a-f]{36}\)?")


def cause_of(reason: str, message: str) -> Cause:
    """Return what the messages of the condition Placed share if they have one cause: their words, without figures.

    So "2 InsufficientCPU, 1 Cordoned" has the cause of "2 Cordoned, 1 InsufficientCPU", but two quotas differ by name.
    """
    words = _SEPARATORS.split(redact_wait(reason, message))
    return frozenset(word for word in words if not _DETAIL.fullmatch(word))
