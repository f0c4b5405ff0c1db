"""Tells whether Sandboxes wait for the same cause, for the log, the dashboard and `sandberth doctor`."""

import re

from sandberth.control.telemetry.redaction import redact_wait

Cause = frozenset[str]

_SEPARATORS = re.compile(r"[\s,;:]+")
# Counts, amounts such as "4Gi", and the UID of a Pod.
_DETAIL = re.compile(r"\d[\d.]*[A-Za-z]{0,2}|[-0-9a-f]{36}\)?")


def cause_of(reason: str, message: str) -> Cause:
    """Return what the messages of the condition Placed share if they have one cause: their words, without figures.

    So "2 InsufficientCPU, 1 Cordoned" has the cause of "2 Cordoned, 1 InsufficientCPU", but two quotas differ by name,
    and two refusals of one quota by the resource that is used up.
    """
    return cause_of_redacted(redact_wait(reason, message))


def cause_of_redacted(text: str) -> Cause:
    """Like `cause_of`, for a caller that has already paid for redacting the message."""
    words = _SEPARATORS.split(text)
    without_values = (word.partition("=")[0] for word in words)  # Of "requests.cpu=2", only the resource counts.
    return frozenset(word for word in without_values if not _DETAIL.fullmatch(word))
