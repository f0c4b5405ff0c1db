"""Limits repeated log lines to a few per template in ten seconds, and counts the rest.

A template is a message without its arguments. Lines with `extra=NEVER_SUPPRESS`, such as decisions, always pass.
"""

import logging
import time
from collections.abc import Callable

NEVER_SUPPRESS = {"never_suppress": True}
_WINDOW_SECONDS = 10.0
_MAX_LINES_PER_WINDOW = 20
# Track at most this many log message templates, because a preformatted message is a new template each time.
_MAX_TEMPLATES = 1000


class RepeatFilter(logging.Filter):
    """Passes the first few log lines of each message template per time window, and drops the rest.

    The first line of the next window says how many were dropped.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__()
        self._clock = clock
        # For each logger and message template: when its rate limit window began, and how many lines were logged since.
        self._windows: dict[tuple[str, str], tuple[float, int]] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        if getattr(record, "never_suppress", False):
            return True
        key = (record.name, str(record.msg))
        now_s = self._clock()
        start_s, lines = self._windows.get(key, (now_s, 0))
        if now_s - start_s >= _WINDOW_SECONDS:
            dropped = lines - _MAX_LINES_PER_WINDOW
            if dropped > 0:
                record.msg = f"{record.getMessage()} ({dropped} similar lines were dropped)"
                record.args = ()
            start_s = now_s
            lines = 0
        if key not in self._windows and len(self._windows) >= _MAX_TEMPLATES:
            self._windows.clear()
        self._windows[key] = (start_s, lines + 1)
        return lines < _MAX_LINES_PER_WINDOW
