"""What a step of the reconcile returns. Steps set no timers; the controller does, from the result."""

from enum import Enum, auto
from math import inf
from typing import Final, NamedTuple


class Result(NamedTuple):
    """Ends a reconcile, and says when the next one is due without any event. `min` picks the sooner of two."""

    requeue_after_seconds: float


class Proceed(Enum):
    """A step had nothing left to do, so the reconcile goes on with the next one."""

    PROCEED = auto()


DONE: Final = Result(inf)
REQUEUE: Final = Result(0.0)
PROCEED: Final = Proceed.PROCEED
