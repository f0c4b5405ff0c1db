"""Supplies the eligible nodes in the order in which they are drawn. Each is checked only when its turn comes."""

from collections.abc import Iterable, Iterator
from itertools import islice

from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.request import Offer, Request
from sandberth.core.placement.sampling import Sampler, weighted_by_size
from sandberth.core.placement.spare import needed_nodes

# A search for a better node ends after this many, which is also kube-scheduler's minimum.
MAX_NODES_SEARCHED = 100


class Candidates:
    def __init__(self, request: Request) -> None:
        self._request = request
        self._checked: dict[Node, Rejection | None] = {}  # None for an eligible node.
        self.needed = needed_nodes(request.fleet, request.requirements, request.parameters, request.now_s)
        self._preferred = _preferred_node(request)
        self.preferred_rejection = None if self._preferred is None else request.rejection(self._preferred)
        self.preferred_is_eligible = self._preferred is not None and self.preferred_rejection is None

    def groups(self) -> Iterator[Iterable[Node]]:
        """Yield groups of eligible nodes: the needed ones in random order, and then the spare ones, oldest first.

        An eligible preferred node is the only candidate.
        """
        if self._preferred is not None and self.preferred_is_eligible:
            yield [self._preferred]
        elif self._request.offer is not None:
            yield from self._groups_in_offer(self._request.offer)
        else:
            yield from self._groups_in_fleet()

    def is_eligible(self, node: Node) -> bool:
        if node not in self._checked:
            self._checked[node] = self._request.rejection(node)
        return self._checked[node] is None

    def rejected(self) -> dict[Rejection, int]:
        """Count the unschedulable nodes, and those that were checked and rejected, by reason."""
        if self._request.offer is not None or self.preferred_is_eligible:
            return {}
        counts = {why: count for why, count in self._request.fleet.unschedulable.items() if count}
        for why in self._checked.values():
            if why is not None:
                counts[why] = counts.get(why, 0) + 1
        return counts

    def _groups_in_offer(self, offer: Offer) -> Iterator[Iterable[Node]]:
        shuffled = self._weighted(self._request.in_random_order(offer.node_names))
        yield self._eligible(node for node in shuffled if not self.needed.is_spare(node))
        offered = self._request.fleet.by_names(offer.node_names)
        yield self._eligible(self.needed.spare_among(offered))

    def _groups_in_fleet(self) -> Iterator[Iterable[Node]]:
        request = self._request
        if self.needed.has_spare:
            shuffled = self._weighted(self.needed.in_random_order(request.rng))
            yield self._eligible(shuffled)
            yield self._eligible(self.needed.spare_nodes())
            found_eligible = None in self._checked.values()
            if found_eligible:
                return
        # Either no node is spare, or none in the fill order was eligible. That order may predate the newest nodes, so
        # in both cases draw from the whole fleet.
        k = request.parameters.sample_size
        if k is not None and request.parameters.sampler is Sampler.DECK:
            yield self._dealt(k)
        else:
            yield self._drawn()

    def _drawn(self) -> Iterator[Node]:
        return self._eligible(self._request.fleet.schedulable.draw(self._request.rng))

    def _dealt(self, k: int) -> Iterator[Node]:
        deck = self._request.fleet.schedulable.deal(self._request.rng)
        dealt = set()
        for node in deck:
            if not self.is_eligible(node):
                break
            dealt.add(node)
            yield node
        # A node was not eligible, so the cluster may be nearly full. If only 2 of 100 nodes have room, each decision
        # would go through the whole deck and build a new one, which is slow. So first look for K + 1 eligible nodes
        # without the deck. If there are fewer, all of them get compared, and their order does not matter.
        some = list(islice(self._drawn(), k + 1))
        if len(some) > k:
            yield from self._eligible(deck)
        else:
            yield from (node for node in some if node not in dealt)

    def _weighted(self, shuffled: Iterator[Node]) -> Iterator[Node]:
        if self._request.parameters.sampler is Sampler.DECK:
            return weighted_by_size(shuffled, self._request.rng)
        return shuffled

    def _eligible(self, nodes: Iterable[Node]) -> Iterator[Node]:
        return filter(self.is_eligible, nodes)


def _preferred_node(request: Request) -> Node | None:
    name = request.requirements.preferred_node
    if name is None or request.offer is not None:
        return None
    return request.fleet.by_name(name)
