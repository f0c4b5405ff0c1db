"""Under a target load, looks for another node if the chosen one seems too small or short of disk.

Which nodes are needed depends on neither limits nor images. So a Pod with a memory limit of 21Gi would go to a needed
node of 16Gi while a spare one of 32Gi stands empty, and many different images would fill the disks of a few nodes. A
penalty cannot prevent that, because a spare node is never scored against a needed one.

The node that is found is filled only up to the target, like any other.
"""

from itertools import chain, islice

from sandberth.core.placement.candidates import MAX_NODES_SEARCHED, Candidates
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.guesses import misfit
from sandberth.core.placement.lastresorts import last_resorts
from sandberth.core.placement.request import Request
from sandberth.core.placement.score import ScoredNode, best_first
from sandberth.core.placement.spare import is_below_target


def spill(scored: list[ScoredNode], candidates: Candidates, request: Request) -> list[ScoredNode]:
    """Return a node that suits the Pod better than the best of `scored`, or else that list."""
    if not scored or not scored[0].severity:
        return scored
    if not candidates.needed.has_spare or candidates.preferred_is_eligible:
        return scored
    better = _better_than(scored[0].node, candidates, request)
    return scored if better is None else best_first([better], request)


def _better_than(chosen: Node, candidates: Candidates, request: Request) -> Node | None:
    """Return the node with the lowest misfit that can replace `chosen`, or None if none has a lower one than that.

    Among equals, a needed node wins, and then the oldest spare one, so that as many as possible stay empty.
    """
    needed = candidates.needed
    lowest_misfit = misfit(chosen, request)
    search = (request.requirements, request.requirements.images, lowest_misfit)
    if not lowest_misfit or search in needed.order.futile_searches:
        return None

    needed_nodes = islice(needed.in_random_order(request.rng), MAX_NODES_SEARCHED)
    spare_nodes = islice(needed.spare_nodes(), MAX_NODES_SEARCHED)
    best = None
    is_futile = True
    for node in chain(needed_nodes, spare_nodes):
        its_misfit = misfit(node, request)
        if its_misfit >= lowest_misfit:
            continue
        is_futile = False
        if not _can_replace(node, chosen, request):
            continue
        if not its_misfit:
            return node
        best = node
        lowest_misfit = its_misfit
    if is_futile:
        needed.order.futile_searches.add(search)
    return best


def _can_replace(node: Node, chosen: Node, request: Request) -> bool:
    if request.rejection(node) is not None or not is_below_target(node, request.parameters):
        return False
    return last_resorts(node, request) <= last_resorts(chosen, request)
