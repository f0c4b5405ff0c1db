"""Aggregates the simulator's measurements over samples and runs."""

import math
from collections.abc import Sequence

from sandberth.core.evenness import Evenness


def averaged(samples: Sequence[Evenness]) -> Evenness:
    """Return the field-by-field mean of several measurements of load balance."""
    return Evenness(
        math.fsum(sample.cv_count for sample in samples) / len(samples),
        math.fsum(sample.cv_allocated for sample in samples) / len(samples),
        math.fsum(sample.max_over_mean for sample in samples) / len(samples),
    )


def summary(values: Sequence[float]) -> dict[str, float]:
    """Return mean, 95th percentile (nearest rank), minimum and maximum over the runs."""
    ordered = sorted(values)
    return {
        "mean": math.fsum(ordered) / len(ordered),
        "p95": ordered[math.ceil(0.95 * len(ordered)) - 1],
        "min": ordered[0],
        "max": ordered[-1],
    }


def percentiles(values: Sequence[float]) -> dict[str, float | None]:
    """Return p50, p95, p99 and the maximum by nearest rank. They are all None if `values` is empty."""
    ordered = sorted(values)
    percents = {"p50": 50, "p95": 95, "p99": 99, "max": 100}
    return {
        key: ordered[math.ceil(each * len(ordered) / 100) - 1] if ordered else None for key, each in percents.items()
    }
