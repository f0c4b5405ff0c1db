"""Logs lasting problems only when they change."""

import logging


class Trouble:
    """Logs a warning when a problem starts or its cause changes, and one line when it ends."""

    def __init__(self, log: logging.Logger, over: str) -> None:
        self._log = log
        self._over = over
        self.cause = ""  # The current problem, or "" while nothing is wrong.

    def begin(self, cause: str, text: str) -> None:
        """Log the text, unless the cause is unchanged."""
        if cause != self.cause:
            self._log.warning("%s", text)
        self.cause = cause

    def end(self) -> None:
        """Log the recovery if there was a problem."""
        if self.cause:
            self._log.info("%s", self._over)
        self.cause = ""
