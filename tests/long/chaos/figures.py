"""Formats the results of chaos runs as tables and percentiles."""

from collections.abc import Iterable, Sequence

from sandberth.lab import statistics


def percentile(values: Sequence[float], share: float) -> float:
    return statistics.percentile(values or [0.0], share)


def spread(values: Sequence[float], unit: str = "s") -> str:
    """Return the median and the maximum as text."""
    return f"p50 {percentile(values, 0.5):.2f} {unit}, max {max(values, default=0.0):.2f} {unit}"


def table(rows: Iterable[tuple[str, object]]) -> str:
    """Return the rows as a two-column Markdown table, padded so that it also reads well as plain text."""
    cells = [(name, f"{value:,}" if isinstance(value, int) else str(value)) for name, value in rows]
    wide = max((len(name) for name, _ in cells), default=0)
    return "\n".join([f"| {'':{wide}} | |", "|---|---|", *(f"| {name:{wide}} | {value} |" for name, value in cells)])
