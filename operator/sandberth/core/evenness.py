"""How even a fleet is. Sums are exact (math.fsum), so neither order nor Python version matters."""

import math
from collections.abc import Sequence
from dataclasses import dataclass


def coefficient_of_variation(values: Sequence[float]) -> float:
    """Return the population standard deviation over the mean; 0 if all are 0, or there are none."""
    if not values:
        return 0.0
    mean = math.fsum(values) / len(values)
    if not mean:
        return 0.0
    return math.sqrt(math.fsum((value - mean) ** 2 for value in values) / len(values)) / mean


@dataclass(frozen=True, slots=True)
class Evenness:
    """The spread of load over all nodes that are up.

    `cv_count` is the article's measure, which rewards ignoring other Pods on a node. `cv_allocated` includes them: it
    is the spread of each node's allocated share.
    """

    cv_count: float
    cv_allocated: float
    max_over_mean: float  # of the allocated share


def evenness(counts: Sequence[int], fractions: Sequence[float]) -> Evenness:
    """Measure the spread from each node's sandbox count and allocated share of CPU."""
    mean = math.fsum(fractions) / len(fractions) if fractions else 0.0
    return Evenness(
        coefficient_of_variation(counts),
        coefficient_of_variation(fractions),
        max(fractions) / mean if mean else 1.0,
    )
