"""How evenly the nodes are loaded, now and over the last half hour."""

from collections import deque
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from sandberth.core.evenness import evenness
from sandberth.core.placement.fleet import Fleet

INTERVAL_SECONDS = 5.0
MAX_SAMPLES = 361  # The dashboard's history keeps half an hour of samples, including the first and the last.


class Spread(NamedTuple):
    """How the allocated share of CPU varies between nodes. Both values are None if nothing is placed.

    `cv` is the population standard deviation over the mean, `max_over_mean` the fullest node over the mean.
    """

    cv: float | None
    max_over_mean: float | None


def spread_of(shares: Sequence[float]) -> Spread:
    if not any(shares):
        return Spread(None, None)
    even = evenness(counts=(), fractions=shares)
    return Spread(even.cv_allocated, even.max_over_mean)


def shares_of(fleet: Fleet) -> list[float]:
    """Return each schedulable node's reconciled CPU as a share of its allocatable CPU."""
    shares = []
    for node in fleet.nodes.values():
        if node.unschedulable_reason is None:
            reconciled_cpu = node.account.reconciled.cpu_millicores
            shares.append(reconciled_cpu / node.facts.allocatable.cpu_millicores)
    return shares


class ImbalanceHistory:
    """Keeps the coefficient of variation of node load at fixed intervals. A value is None if nothing was placed."""

    def __init__(self, length: int = MAX_SAMPLES) -> None:
        self._values: deque[float | None] = deque(maxlen=length)

    def add(self, cv: float | None) -> None:
        self._values.append(None if cv is None else round(cv, 4))

    def values(self) -> Iterable[float | None]:
        return self._values
