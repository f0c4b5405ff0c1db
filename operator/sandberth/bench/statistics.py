"""Percentiles, rates and medians. Pure."""

import math
from collections.abc import Iterable, Mapping, Sequence
from statistics import median
from typing import Any


def percentile(ordered: Sequence[float], fraction: float) -> float:
    """Return the smallest value that at least this fraction of all do not exceed (nearest rank).

    `ordered` rises and is not empty.
    """
    return ordered[max(0, math.ceil(fraction * len(ordered)) - 1)]


def spread(values: Iterable[float]) -> dict[str, float | int] | None:
    """Return p50, p90, p99, the largest and how many there are; None if there is none."""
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
    """Return a mapping of the same shape with the median of every number; other values are omitted.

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


def rounded(value: Any, digits: int = 6) -> Any:
    """Return the same document with its floats rounded, for readers."""
    if isinstance(value, float):
        return round(value, digits)
    if isinstance(value, Mapping):
        return {key: rounded(each, digits) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [rounded(each, digits) for each in value]
    return value
