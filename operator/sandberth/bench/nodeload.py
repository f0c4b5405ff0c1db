"""How evenly a run was spread over the nodes. Pure."""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from sandberth.bench.milestones import Milestones
from sandberth.core.evenness import coefficient_of_variation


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
    """Return the counts of each node and their spread: of the run's objects, of what is allocated, of the real load.

    Real load is what a node used before plus the sizes of what the run put there, as a share of what it can allocate:
    the load once every object uses its size. Shares mean something only if all objects existed at once. Without a
    census only the counts of the used nodes are returned.
    """
    placed = [record for record in records if record.node]
    counts = Counter(record.node for record in placed)
    if census is None:
        return {"counts": dict(sorted(counts.items(), key=_by_number))}
    added: Counter[str] = Counter()
    for record in placed:
        added[record.node] += record.millicores
    nodes = sorted({*census.nodes, *counts}, key=lambda name: _by_number((name, 0)))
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


def _by_number(item: tuple[str, int]) -> tuple[int, str]:
    return len(item[0]), item[0]  # Comparing lengths first sorts node-2 before node-10.
