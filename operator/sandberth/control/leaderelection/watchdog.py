"""Ends the process when its leadership expires. It runs in a thread, so it works if the event loop is stuck.

After SIGSTOP and SIGCONT the thread and the loop resume together. Until the process exits, the check before every write
stops the loop's writes.
"""

import logging
import os
import threading
import time

from sandberth.control.leaderelection.leadership import Leadership

LOG = logging.getLogger(__name__)
_CHECK_SECONDS = 0.25
_LOG_TIMEOUT_SECONDS = 0.2


def start_watchdog(leadership: Leadership) -> None:
    """Start a thread that ends the process within milliseconds after leadership expires."""
    threading.Thread(target=_watch, args=(leadership,), name="watchdog", daemon=True).start()


def leave_at_once(reason: str) -> None:
    """Exit with code 1, even if stderr blocks and the log line is lost."""
    logger = threading.Thread(target=LOG.critical, args=("The operator exits at once: %s.", reason), daemon=True)
    logger.start()
    logger.join(_LOG_TIMEOUT_SECONDS)
    os._exit(1)


def _watch(leadership: Leadership) -> None:
    while not leadership.is_over:
        seconds_left = leadership.seconds_left
        if seconds_left > 0:
            time.sleep(min(seconds_left, _CHECK_SECONDS))
            continue
        # A normal shutdown may have given up leadership since the loop's check, and that is not an expired Lease.
        if not leadership.is_over:
            leave_at_once("its Lease was not renewed in time")
