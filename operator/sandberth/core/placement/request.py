"""Holds the inputs of one decision."""

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from random import Random
from typing import NamedTuple

from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.eligibility import rejection
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Fleet, Node
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.sampling import shuffled

_MAX_KEPT_NODES = 16


class Offer(NamedTuple):
    """Names the only nodes to choose from, such as those with a warm Pod. They are known to have room."""

    node_names: Collection[str]
    is_usable: Callable[[Node], bool]


@dataclass(frozen=True, slots=True)
class Request:
    fleet: Fleet
    requirements: Requirements
    parameters: Parameters
    rng: Random
    now_s: float
    excluded: frozenset[str] = frozenset()  # The UIDs of the nodes that have failed this Sandbox.
    # The UIDs of those that it was chosen for, but has to leave to one ahead of it. After many, it waits too.
    kept: frozenset[str] = frozenset()
    offer: Offer | None = None

    def rejection(self, node: Node) -> Rejection | None:
        """Return why a node cannot take the Sandbox, or None if it is eligible."""
        if self.offer is not None:
            is_offered = node.facts.name in self.offer.node_names and node.facts.allocatable.cpu_millicores > 0
            return None if is_offered and self.offer.is_usable(node) else Rejection.EXCLUDED
        why = rejection(node, self.requirements, self.excluded, self.parameters, self.now_s)
        is_kept = node.facts.uid in self.kept or len(self.kept) >= _MAX_KEPT_NODES
        return Rejection.KEPT if why is None and is_kept else why

    def in_random_order(self, node_names: Iterable[str]) -> Iterator[Node]:
        return filter(None, map(self.fleet.by_name, shuffled(node_names, self.rng)))
