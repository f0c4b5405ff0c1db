"""Keeps a log readable in trouble: of lines of one kind, a few in ten seconds, and how many more there were.

A kind is a message before its arguments are filled in. Lines that must all be there, one for each decision, carry
`extra=EVERY_ONE`.
"""

import logging
import time
from collections.abc import Callable

EVERY_ONE = {"every_one": True}
_WINDOW_SECONDS = 10.0
_LINES = 20
_KINDS = 1000  # so many are remembered; more there are not, unless somebody formats before logging


class RepeatFilter(logging.Filter):
    """Lets the first lines of a kind through, then counts; the next window's first line tells the count."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__()
        self._clock = clock
        self._kinds: dict[tuple[str, str], tuple[float, int]] = {}  # kind -> start of its window, lines in it

    def filter(self, record: logging.LogRecord) -> bool:
        """Return whether the line is written."""
        if getattr(record, "every_one", False):
            return True
        kind, now = (record.name, str(record.msg)), self._clock()
        began, lines = self._kinds.get(kind, (now, 0))
        if now - began >= _WINDOW_SECONDS:
            if lines > _LINES:
                record.msg = f"{record.getMessage()} ({lines - _LINES} more like this were left out before)"
                record.args = ()
            began, lines = now, 0
        if kind not in self._kinds and len(self._kinds) >= _KINDS:
            self._kinds.clear()
        self._kinds[kind] = (began, lines + 1)
        return lines < _LINES
