"""Draws the number of sandboxes on each node as a text bar chart."""

from collections.abc import Sequence

_WIDTH = 60


def histogram(nodes: Sequence[str], counts: Sequence[int], most: int) -> str:
    """Return one line per node with its name, a bar and its count. A full bar represents the count `most`."""
    name_width = max(map(len, nodes), default=0)
    count_width = len(str(max([most, *counts])))
    lines = []
    for node, count in zip(nodes, counts, strict=True):
        bar = "#" * bar_length(count, most)
        lines.append(f"{node:<{name_width}} | {bar:<{_WIDTH}} {count:>{count_width}}")
    return "\n".join(lines)


def bar_length(count: float, most: float, width: int = _WIDTH) -> int:
    """Return the length of a bar in characters. Every positive count gets at least one character."""
    if count <= 0 or most <= 0:
        return 0
    return min(width, max(1, round(width * count / most)))
