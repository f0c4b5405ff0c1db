"""Best-of-K: filter the nodes, sample K of them, score those by load, and reserve room on the best.

The algorithm is E2B's (e2b-dev/infra, placement_best_of_K). Sandboxes, pools, the extender, the commands and the
simulator all use `choose`, and differ only in their `Request`. The rules of each stage have a file of their own:

    filter    eligibility.py   Does the node match, and has it room?
              ceilings.py      Is it overcommitted, and its usage too high?
    sample    lastresorts.py   Is it a last resort, for example because its CPU is busy?
              spare.py         Is it spare, and so should run empty?
    score     load.py          How full would it be?
              guesses.py       Does it get a penalty, for example because its report is old?
              spilling.py      If it seems too small, is a spare one larger?
              locality.py      Does a slightly fuller one have the image?
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import NamedTuple

from sandberth.core.nodes.constraints import Rejection
from sandberth.core.nodes.images import Presence
from sandberth.core.placement.candidates import MAX_NODES_SEARCHED, Candidates
from sandberth.core.placement.choice import MAX_RECORDED_CANDIDATES, ImageChoice, NodeChoice
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.lastresorts import (
    BUSY_CPU_SHARE,
    expected_cpu_share,
    if_busy,
    last_resort_messages,
    last_resorts,
)
from sandberth.core.placement.locality import prefer_image
from sandberth.core.placement.request import Request
from sandberth.core.placement.sampling import Sampler
from sandberth.core.placement.score import ScoredNode, best_first
from sandberth.core.placement.spare import count_towards_target
from sandberth.core.placement.spilling import spill


class _Rank(NamedTuple):
    """Orders nodes before they are scored. The lowest rank wins, and only nodes of equal rank are compared by score."""

    last_resorts: tuple[bool, ...]
    spare_rank: int  # 0 for all needed nodes. Each spare node has its own, so they fill one after the other.


def choose(request: Request) -> NodeChoice:
    """Return the best of K eligible nodes. Only the sampler's state changes, so the caller must `reserve` next."""
    # 1. Filter. This is lazy, so the size of the cluster does not matter.
    candidates = Candidates(request)

    # 2. Sample K nodes of the best rank.
    sample = _sample(candidates, request)
    sample = _with_newest_needed_node(sample, candidates, request)

    # 3. Score them.
    scored = best_first(sample, request)
    _remember_runner_up(scored, request)
    scored = spill(scored, candidates, request)
    scored, by_image = prefer_image(scored, candidates, request)

    return _build_choice(scored, by_image, candidates, request)


def reserve(request: Request, attempt_id: str, node: Node) -> Presence:
    """Reserve room, so that the next decision counts this Sandbox. Return its images' presence on the node so far."""
    ledger = request.fleet.ledger
    requirements = request.requirements
    overcommit_percent = node.overcommit_percent(request.parameters.overcommit_percent)
    requests = requirements.requests_at(overcommit_percent)
    ledger.reserve(attempt_id, node.facts.uid, requirements.nominal, requests, requirements.namespace)
    if requirements.warm:
        request.fleet.mark_warm(attempt_id, waits_for_claim=requirements.waits_for_claim)
    else:
        request.fleet.usage.count_placement(requirements.profile)
    return expect_pod(request, node)


def expect_pod(request: Request, node: Node) -> Presence:
    """Count a placement everywhere but in the ledger. The extender, which only recommends a node, calls just this."""
    requirements = request.requirements
    count_towards_target(request.fleet, requirements, request.parameters)
    node.health.count_placement(requirements.namespace, request.now_s)
    return request.fleet.images.expect_pull(node.facts.name, requirements.images, request.now_s, requirements.namespace)


def rank_all(request: Request) -> tuple[tuple[ScoredNode, ...], dict[Rejection, list[Node]]]:
    """Return all eligible nodes in the order in which `choose` prefers them, and the others by their rejection."""
    candidates = Candidates(request)
    nodes_by_rank: dict[_Rank, list[Node]] = defaultdict(list)
    rejected: dict[Rejection, list[Node]] = {}
    for node in request.fleet.nodes.values():
        why = request.rejection(node)
        if why is None:
            nodes_by_rank[_rank(node, candidates, request)].append(node)
        else:
            rejected.setdefault(why, []).append(node)
    scored: list[ScoredNode] = []
    for rank in sorted(nodes_by_rank):
        scored += best_first(nodes_by_rank[rank], request)
    if scored:
        first = spill(scored, candidates, request)[0]
        scored.sort(key=lambda each: each.node is not first.node)
    return tuple(scored), rejected


def _sample(candidates: Candidates, request: Request) -> list[Node]:
    """Return up to K nodes of the best rank that the search finds."""
    nodes_by_rank: dict[_Rank, list[Node]] = defaultdict(list)
    for group in candidates.groups():
        for node, rank in _search(group, candidates, request):
            nodes_by_rank[rank].append(node)
        # The next group is worth searching only if each node so far is a last resort.
        if nodes_by_rank and not any(min(nodes_by_rank).last_resorts):
            break
    if not nodes_by_rank:
        return []
    best_nodes = _best_nodes(nodes_by_rank, request)
    k = request.parameters.sample_size
    if k is None or len(best_nodes) <= k:
        return best_nodes
    return _sample_of_last_resorts(best_nodes, k, request)


def _sample_of_last_resorts(nodes: list[Node], k: int, request: Request) -> list[Node]:
    """Return K of the nodes. There are more than K only if some or all of them are last resorts."""
    # Their search may use up a whole deck, after which the next one begins with the same nodes. Taking the first K
    # would compare those again and again, as in a cluster whose nodes are all busy.
    sample = request.rng.sample(nodes, k)
    if k == 1 or not request.parameters.projected_usage:
        return sample
    # If all nodes are busy, a new Pod slows its neighbours down, and least so on the node with the most idle CPU. A
    # random sample would usually miss that node, although the search has already seen it.
    least_busy = min(nodes, key=lambda node: expected_cpu_share(node, request))
    return sample if least_busy in sample else [*sample[1:], least_busy]


def _best_nodes(nodes_by_rank: dict[_Rank, list[Node]], request: Request) -> list[Node]:
    """Return the nodes of the best rank, and the busy ones too if they are more and a burst may overload the former.

    Say nine of ten nodes with 16 CPUs are busy, and 100 Pods of 1 CPU arrive whose usage is not known yet. They do not
    make the tenth node busy before it reports, so it would take all the 64 that fit. But 15 of them would make it
    as busy as the others if each used its whole CPU. So from the 16th Pod on, all ten nodes are compared by score.
    """
    best_rank = min(nodes_by_rank)
    best = nodes_by_rank[best_rank]
    if len(nodes_by_rank) == 1:
        return best
    busy_rank = best_rank._replace(last_resorts=if_busy(best_rank.last_resorts))
    busy = nodes_by_rank.get(busy_rank, [])
    if len(busy) > len(best) and all(expected_cpu_share(node, request) >= BUSY_CPU_SHARE for node in best):
        return best + busy
    return best


def _search(group: Iterable[Node], candidates: Candidates, request: Request) -> Iterator[tuple[Node, _Rank]]:
    """Yield a group's nodes with their ranks, and stop once the sample is complete or the search reaches its limit."""
    k = request.parameters.sample_size
    limit = None if k is None else max(k, MAX_NODES_SEARCHED)
    found = 0
    for node in islice(group, limit):
        rank = _rank(node, candidates, request)
        yield node, rank
        if any(rank.last_resorts):
            continue
        if rank.spare_rank > 0:
            return  # One spare node is a complete sample, because all later ones have a worse rank.
        found += 1
        if found == k:
            return


def _rank(node: Node, candidates: Candidates, request: Request) -> _Rank:
    return _Rank(last_resorts(node, request), candidates.needed.spare_rank(node))


def _with_newest_needed_node(sample: list[Node], candidates: Candidates, request: Request) -> list[Node]:
    """Swap the newest needed node into the sample, if it is below the target load and the sampled nodes are not.

    While the load grows, it is often the only such node, and a random sample would rarely include it.
    """
    if candidates.preferred_is_eligible:
        return sample
    newest = candidates.needed.newest_if_emptier(sample, request.parameters)
    if newest is None or not candidates.is_eligible(newest):
        return sample
    if _rank(newest, candidates, request) != _rank(sample[0], candidates, request):
        return sample
    return [*sample[:-1], newest]


def _remember_runner_up(scored: list[ScoredNode], request: Request) -> None:
    """Let the deck sampler compare the second-best node again in the next decision, as it is probably still good.

    A choice within an offer does not draw from the deck, so it leaves the remembered node alone.
    """
    uses_deck = request.parameters.sampler is Sampler.DECK and request.offer is None
    if uses_deck and len(scored) > 1:
        request.fleet.schedulable.remember(scored[1].node, sample_size=len(scored))


def _build_choice(
    scored: list[ScoredNode], by_image: ImageChoice | None, candidates: Candidates, request: Request
) -> NodeChoice:
    prefers_a_node = bool(request.requirements.preferred_node) and request.offer is None
    got_preferred = candidates.preferred_is_eligible if prefers_a_node else None
    if not scored:
        return NodeChoice(
            chosen=None,
            rejected=candidates.rejected(),
            preferred=got_preferred,
            preferred_rejection=candidates.preferred_rejection,
        )
    best = scored[0]
    return NodeChoice(
        chosen=best,
        candidates=tuple(scored[:MAX_RECORDED_CANDIDATES]),
        compared=len(scored),
        rejected=candidates.rejected(),
        fallback=best.node.account.report_expired(request.now_s),
        preferred=got_preferred,
        preferred_rejection=candidates.preferred_rejection,
        last_resorts=last_resort_messages(best.node, request),
        by_image=by_image,
        spare=not candidates.preferred_is_eligible and candidates.needed.is_spare(best.node),
    )
