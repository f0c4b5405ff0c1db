"""Computes how evenly the objects of a benchmark run were spread over the nodes."""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from sandberth.core.evenness import coefficient_of_variation
from sandberth.lab.burst.milestones import Milestones


@dataclass(frozen=True, slots=True)
class Census:
    """The nodes' capacity and load right before a run, by node name, in millicores.

    `nodes` has the allocatable CPU of the nodes that the run may use. `others` has the sizes or requests of the other
    Pods on them. `used` is each node's measured usage, or None if that is unavailable.
    """

    nodes: Mapping[str, int]
    others: Mapping[str, int] = field(default_factory=dict)
    used: Mapping[str, int] | None = None


def node_figures(census: Census | None, records: Iterable[Milestones], *, at_once: bool) -> dict[str, Any]:
    """Return the objects per node, and how much the count, allocated CPU and real load vary between nodes.

    A node's real load is its earlier usage plus the sizes of the new objects, as a fraction of its allocatable CPU.
    CPU figures are returned only if all objects existed at once. If `census` is None, only the counts of the nodes
    that received objects are returned.
    """
    placed = [record for record in records if record.node]
    counts = Counter(record.node for record in placed)
    if census is None:
        return {"counts": {name: counts[name] for name in sorted(counts, key=_by_number)}}
    added: Counter[str] = Counter()
    for record in placed:
        added[record.node] += record.millicores
    nodes = sorted({*census.nodes, *counts}, key=_by_number)
    figures: dict[str, Any] = {
        "number": len(nodes),
        "counts": {name: counts[name] for name in nodes},
        "max": max((counts[name] for name in nodes), default=0),
        "min": min((counts[name] for name in nodes), default=0),
        "cv_count": coefficient_of_variation([counts[name] for name in nodes]),
    }
    if at_once:
        figures["cv_allocated"] = _cv_of_shares(census, census.others, added)
        if census.used is not None:
            figures["cv_real"] = _cv_of_shares(census, census.used, added)
            figures["cv_real_before"] = _cv_of_shares(census, census.used, {})
    return figures


def _cv_of_shares(census: Census, before: Mapping[str, int], added: Mapping[str, int]) -> float:
    shares = [(before.get(name, 0) + added.get(name, 0)) / size for name, size in census.nodes.items() if size]
    return coefficient_of_variation(shares)


def _by_number(name: str) -> tuple[int, str]:
    return len(name), name  # Comparing lengths first sorts node-2 before node-10.
