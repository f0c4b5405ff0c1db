"""Supplies the eligible nodes in the order in which they are drawn. Each is checked only when its turn comes."""

from collections.abc import Iterable, Iterator
from itertools import filterfalse

from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.request import Request
from sandberth.core.placement.sampling import Sampler
from sandberth.core.placement.spare import needed_nodes


class Candidates:
    def __init__(self, request: Request) -> None:
        self._request = request
        self._reasons: dict[Node, Rejection | None] = {}
        self.needed = needed_nodes(request.fleet, request.requirements, request.parameters, request.now_s)
        name = None if request.offer else request.requirements.preferred_node
        self.preferred = None if name is None else request.fleet.by_name(name)
        self.preferred_rejection = None if self.preferred is None else request.rejection(self.preferred)
        self.has_preferred = self.preferred is not None and self.preferred_rejection is None

    def groups(self) -> Iterator[Iterable[Node]]:
        """Yield the needed nodes in random order, and then the spare ones, oldest first."""
        request = self._request
        needed = self.needed
        parameters = self._request.parameters
        if self.preferred is not None and self.has_preferred:
            yield [self.preferred]
        elif request.offer is not None:
            names = request.offer.node_names
            yield filter(self.is_eligible, filterfalse(needed.is_spare, request.in_random_order(names)))
            yield filter(self.is_eligible, needed.spare_among(filter(None, map(request.fleet.by_name, names))))
        else:
            if needed.has_spare:
                yield filter(self.is_eligible, needed.in_random_order(request.rng))
                yield filter(self.is_eligible, needed.spare_nodes())
            # A reused fill order lacks the newest nodes, so only this draw can tell that none is eligible.
            if None not in self._reasons.values():
                sampler = Sampler.UNIFORM if parameters.sample_size is None else parameters.sampler
                yield filter(self.is_eligible, request.fleet.schedulable.sample(sampler, request.rng))

    def is_eligible(self, node: Node) -> bool:
        return self._reasons.setdefault(node, self._request.rejection(node)) is None

    def rejected(self) -> dict[Rejection, int]:
        if self._request.offer is not None or self.has_preferred:
            return {}
        counts = {why: count for why, count in self._request.fleet.unschedulable.items() if count}
        for why in filter(None, self._reasons.values()):
            counts[why] = counts.get(why, 0) + 1
        return counts
