"""Tells how many file descriptors this process may have, of which each connection takes one."""

import os
import sys

_USUAL_LIMIT = 1024


def descriptor_limit() -> int:
    if not hasattr(os, "sysconf"):  # Windows has neither this nor such a limit.
        return _USUAL_LIMIT
    limit = os.sysconf("SC_OPEN_MAX")
    is_unlimited = limit < 0
    return sys.maxsize if is_unlimited else limit
