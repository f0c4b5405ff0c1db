"""Joins the remarks in the message of a placed Sandbox, and reads the reason for a cold start back from it.

    runs on a; cold start, not from pool p: it differs in spec.command (["a; b"] instead of ["c"]); warning: ...

That reason can contain the separator, as it does here. So it ends only where a `LaterRemark` begins.
"""

import re
from collections.abc import Iterable
from enum import StrEnum

from sandberth.kube.names import ITS_NETWORK_IS

_SEPARATOR = "; "


class LaterRemark(StrEnum):
    """The first words of each remark that can follow the one on a cold start. Stored statuses have them too."""

    WARNING = "warning:"
    NETWORK = ITS_NETWORK_IS
    RESTART_POLICY = "restartPolicy is Never"
    EPHEMERAL_STORAGE = "resources.ephemeralStorage is ignored"
    EXTENDED = "resources.extended is ignored"


_COLD_START = re.compile("cold start, not from (?=pool )")
_LATER_REMARK = re.compile("|".join(re.escape(_SEPARATOR + words) for words in LaterRemark))


def with_remarks(summary: str, remarks: Iterable[str]) -> str:
    return _SEPARATOR.join([summary, *remarks])


def cold_start_reason(message: str) -> str | None:
    """Return the pool that a Sandbox got no Pod from and why, or None if its message does not say."""
    start = _COLD_START.search(message)
    if start is None:
        return None
    reason, *_ = _LATER_REMARK.split(message[start.end() :])
    return reason
