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

# Once this many of its chosen nodes were kept for others, a Sandbox stops looking and waits too.
MAX_KEPT_NODES = 16


class Offer(NamedTuple):
    """Names the only nodes to choose from, such as those with a warm Pod. They are known to have room."""

    node_names: Collection[str]
    is_usable: Callable[[Node], bool]

    def allows(self, node: Node) -> bool:
        has_cpu = node.facts.allocatable.cpu_millicores > 0
        return node.facts.name in self.node_names and has_cpu and self.is_usable(node)


@dataclass(frozen=True, slots=True)
class Request:
    fleet: Fleet
    requirements: Requirements
    parameters: Parameters
    rng: Random
    now_s: float
    excluded: frozenset[str] = frozenset()  # The UIDs of the nodes that have failed this Sandbox.
    # The UIDs of the nodes that were chosen for this Sandbox, but are kept for one that is ahead of it in the queue.
    kept: frozenset[str] = frozenset()
    offer: Offer | None = None

    def rejection(self, node: Node) -> Rejection | None:
        """Return why a node cannot take the Sandbox, or None if it is eligible."""
        if self.offer is not None:
            return None if self.offer.allows(node) else Rejection.EXCLUDED
        why = rejection(node, self.requirements, self.excluded, self.parameters, self.now_s)
        if why is not None:
            return why
        if node.facts.uid in self.kept:
            return Rejection.KEPT
        if len(self.kept) >= MAX_KEPT_NODES:
            return Rejection.KEPT  # Every node is rejected now, so that the Sandbox waits.
        return None

    def in_random_order(self, node_names: Iterable[str]) -> Iterator[Node]:
        return self.fleet.by_names(shuffled(node_names, self.rng))
