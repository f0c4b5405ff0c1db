"""Computes percentiles, rates and medians for the benchmarks and the simulator."""

import math
from collections.abc import Iterable, Mapping, Sequence
from statistics import median
from typing import Any


def percentile(values: Iterable[float], fraction: float) -> float:
    """Return a percentile by the nearest-rank method. There must be at least one value."""
    ordered = sorted(values)
    return ordered[max(0, math.ceil(fraction * len(ordered)) - 1)]


def spread(values: Iterable[float]) -> dict[str, float | int] | None:
    """Return p50, p90, p99, the maximum and the number of values, or None if there are no values."""
    ordered = sorted(values)
    if not ordered:
        return None
    return {
        "p50": percentile(ordered, 0.50),
        "p90": percentile(ordered, 0.90),
        "p99": percentile(ordered, 0.99),
        "max": ordered[-1],
        "n": len(ordered),
    }


def rate(begin: float | None, times: Sequence[float]) -> float | None:
    """Return events per second from `begin` to the last one, or None if undefined."""
    if begin is None or not times or max(times) <= begin:
        return None
    return len(times) / (max(times) - begin)


def medians(documents: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Merge nested mappings into one that has the median of each number. Other values are omitted.

    If a key is missing or None in some mappings, the median of the others is used.
    """
    merged: dict[str, Any] = {}
    for key in dict.fromkeys(key for document in documents for key in document):
        values = [document[key] for document in documents if document.get(key) is not None]
        if values and all(isinstance(value, Mapping) for value in values):
            merged[key] = medians(values)
        elif values and all(isinstance(value, int | float) and not isinstance(value, bool) for value in values):
            merged[key] = median(values)
    return merged


def rounded(value: Any) -> Any:
    """Return a copy of nested mappings and lists with all floats rounded to six decimals."""
    if isinstance(value, float):
        return round(value, 6)
    if isinstance(value, Mapping):
        return {key: rounded(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [rounded(each) for each in value]
    return value
