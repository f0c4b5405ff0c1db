"""Lets a logger's warnings reach standard error in a program that has configured no logging.

Python would do that by itself, but for the package's NullHandler, which hides the warnings of each single Sandbox.
"""

import logging


class LastResort(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        if logging.lastResort is not None and not _is_configured(logging.getLogger(record.name)):
            logging.lastResort.handle(record)


def _is_configured(logger: logging.Logger) -> bool:
    """Return whether the program has given this logger or an ancestor a handler, or has cut one off from its parent."""
    has_handler = any(not isinstance(each, logging.NullHandler | LastResort) for each in logger.handlers)
    if has_handler or not logger.propagate:
        return True
    return logger.parent is not None and _is_configured(logger.parent)
