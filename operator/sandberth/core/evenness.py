"""Measures how evenly load is spread. Sums use math.fsum, so results do not vary with order or Python version."""

import math
from collections.abc import Sequence
from dataclasses import dataclass


def coefficient_of_variation(values: Sequence[float]) -> float:
    """Return the population standard deviation divided by the mean, or 0 if there is no mean or it is 0."""
    if not values:
        return 0.0
    mean = math.fsum(values) / len(values)
    if not mean:
        return 0.0
    variance = math.fsum((value - mean) ** 2 for value in values) / len(values)
    return math.sqrt(variance) / mean


def max_over_mean(values: Sequence[float]) -> float:
    mean = math.fsum(values) / len(values) if values else 0.0
    return max(values) / mean if mean else 1.0


@dataclass(frozen=True, slots=True)
class Evenness:
    """Describes the spread of load over all nodes that are up.

    `cv_count` is the coefficient of variation of the number of sandboxes, which ignores other Pods on a node.
    `cv_allocated` is that of each node's allocated share of CPU, which includes them.
    """

    cv_count: float
    cv_allocated: float
    max_over_mean: float


def evenness(counts: Sequence[int], fractions: Sequence[float]) -> Evenness:
    return Evenness(
        cv_count=coefficient_of_variation(counts),
        cv_allocated=coefficient_of_variation(fractions),
        max_over_mean=max_over_mean(fractions),
    )
