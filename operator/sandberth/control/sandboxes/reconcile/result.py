"""What a step of the reconcile returns. Steps set no timers; the controller does, from the result."""

from math import inf
from typing import Final, NamedTuple


class Result(NamedTuple):
    """Ends a reconcile, and says when the next one is due without any event. `min` picks the sooner of two."""

    requeue_after_seconds: float


DONE: Final = Result(inf)
REQUEUE: Final = Result(0.0)
