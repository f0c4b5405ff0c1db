"""Waits for a condition by polling."""

import time
from collections.abc import Callable


def wait_until(condition: Callable[[], object], timeout_seconds: float, interval_seconds: float = 0.1) -> bool:
    """Call `condition` until its result is true, and return True. Return False if the timeout passes first."""
    deadline = time.monotonic() + timeout_seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval_seconds)
    return True
