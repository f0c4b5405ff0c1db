"""Aggregates the simulator's measurements over samples and runs."""

import math
from collections.abc import Sequence

from sandberth.core.evenness import Evenness
from sandberth.lab.statistics import percentile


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
        "p95": percentile(ordered, 0.95),
        "min": ordered[0],
        "max": ordered[-1],
    }


def percentiles(values: Sequence[float]) -> dict[str, float | None]:
    """Return p50, p95, p99 and the maximum by nearest rank. They are all None if `values` is empty."""
    fractions = {"p50": 0.5, "p95": 0.95, "p99": 0.99, "max": 1}
    return {key: percentile(values, fraction) if values else None for key, fraction in fractions.items()}
