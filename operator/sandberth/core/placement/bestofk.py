"""Best-of-K: filter the nodes, sample K of them, score those by load, and reserve room on the best.

The algorithm is E2B's (e2b-dev/infra, placement_best_of_K). Sandboxes, pools, the extender, the commands and the
simulator all use `choose`, and differ only in their `Request`. The rules of each stage have a file of their own:

    filter    eligibility.py   Does the node match, and has it room?
    sample    tiers.py         Is it a bad bet?
              spare.py         Should it run empty?
    score     score.py         How full would it be?
              locality.py      Does a slightly fuller one have the image?
"""

from itertools import islice

from sandberth.core.nodes.constraints import Rejection
from sandberth.core.nodes.images import Presence
from sandberth.core.placement.candidates import Candidates
from sandberth.core.placement.choice import MAX_CANDIDATES, ImageChoice, NodeChoice
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.locality import prefer_image
from sandberth.core.placement.request import Request
from sandberth.core.placement.sampling import Sampler
from sandberth.core.placement.score import ScoredNode, best_first
from sandberth.core.placement.spare import count_towards_target
from sandberth.core.placement.tiers import BEST_TIER, drawbacks_of, tier_of

# The search for a better tier ends after this many eligible nodes, which is also kube-scheduler's minimum.
MAX_NODES_SEARCHED = 100


def choose(request: Request) -> NodeChoice:
    """Return the best of K eligible nodes. Only the sampler's state changes, so the caller must `reserve` next."""
    # 1. Filter. This is lazy, so the size of the cluster does not matter.
    candidates = Candidates(request)
    # 2. Sample K nodes of the best tier.
    drawn = _sample(candidates, request)
    # 3. Score them.
    scored = best_first(drawn, request)
    if request.parameters.sampler is Sampler.DECK and request.offer is None and len(scored) > 1:
        request.fleet.schedulable.remember(scored[1].node, len(scored))
    scored, by_image = prefer_image(scored, candidates, request)
    return _record(scored, by_image, candidates, request)


def reserve(request: Request, attempt_id: str, node: Node) -> Presence:
    """4. Reserve, so that the next decision counts this Sandbox. Return whether the node had its images."""
    ledger = request.fleet.ledger
    requirements = request.requirements
    requests = requirements.requests_at(node.overcommit_percent(request.parameters.overcommit_percent))
    ledger.reserve(attempt_id, node.facts.uid, requirements.nominal, requests, requirements.namespace)
    if requirements.warm:
        ledger.set_warm(attempt_id, warm=True)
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
    by_reason = dict[Rejection | None, list[Node]]()
    for node in request.fleet.nodes.values():
        by_reason.setdefault(request.rejection(node), []).append(node)
    scored = best_first(by_reason.get(None, ()), request)
    scored.sort(key=lambda each: _rank(each.node, candidates, request))
    return tuple(scored), {why: nodes for why, nodes in by_reason.items() if why is not None}


def _rank(node: Node, candidates: Candidates, request: Request) -> tuple[int, int]:
    """Only nodes of equal rank are compared by score. Each spare node has its own, so they fill one after the other."""
    return tier_of(node, request), candidates.needed.spare_rank(node)


def _sample(candidates: Candidates, request: Request) -> list[Node]:
    """Return the first K nodes of the best rank that is found."""
    k = request.parameters.sample_size
    by_rank = dict[tuple[int, int], list[Node]]()
    for group in candidates.groups():
        for node in islice(group, k and max(k, MAX_NODES_SEARCHED)):
            rank = _rank(node, candidates, request)
            tier, spare_rank = rank
            by_rank.setdefault(rank, []).append(node)
            if tier == BEST_TIER and (spare_rank or len(by_rank[rank]) == k):
                break
        if by_rank and min(by_rank)[0] == BEST_TIER:
            break
    best = min(by_rank, default=(BEST_TIER, 0))
    drawn = by_rank.get(best, [])[:k]
    newest = None if candidates.has_preferred else candidates.needed.newest_if_emptier(drawn, request.parameters)
    if newest is not None and candidates.is_eligible(newest) and _rank(newest, candidates, request) == best:
        drawn[-1] = newest
    return drawn


def _record(
    scored: list[ScoredNode], by_image: ImageChoice | None, candidates: Candidates, request: Request
) -> NodeChoice:
    node = scored[0].node if scored else None
    has_wish = request.requirements.preferred_node and not request.offer
    return NodeChoice(
        chosen=scored[0] if scored else None,
        candidates=tuple(scored[:MAX_CANDIDATES]),
        compared=len(scored),
        rejected=candidates.rejected(),
        fallback=node is not None and node.account.report_expired(request.now_s),
        preferred=candidates.has_preferred if has_wish else None,
        preferred_rejection=candidates.preferred_rejection,
        drawbacks=() if node is None else drawbacks_of(node, request),
        by_image=by_image,
        spare=node is not None and not candidates.has_preferred and candidates.needed.is_spare(node),
    )
