"""Limits repeated log lines to a few per kind in ten seconds, and counts the rest.

A kind is a message before its arguments are filled in. Lines with `extra=EVERY_ONE`, such as decisions, always pass.
"""

import logging
import time
from collections.abc import Callable

EVERY_ONE = {"every_one": True}
_WINDOW_SECONDS = 10.0
_LINES = 20
# Track at most this many log message templates, because a preformatted message is a new template each time.
_KINDS = 1000


class RepeatFilter(logging.Filter):
    """Passes the first few log lines of each message template per time window, and drops the rest.

    The first line of the next window says how many were dropped.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__()
        self._clock = clock
        # For each logger and message template: when its rate limit window began, and how many lines were logged since.
        self._kinds: dict[tuple[str, str], tuple[float, int]] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        if getattr(record, "every_one", False):
            return True
        kind = (record.name, str(record.msg))
        now = self._clock()
        began, lines = self._kinds.get(kind, (now, 0))
        if now - began >= _WINDOW_SECONDS:
            if lines > _LINES:
                record.msg = f"{record.getMessage()} ({lines - _LINES} more like this were left out before)"
                record.args = ()
            began = now
            lines = 0
        if kind not in self._kinds and len(self._kinds) >= _KINDS:
            self._kinds.clear()
        self._kinds[kind] = (began, lines + 1)
        return lines < _LINES
