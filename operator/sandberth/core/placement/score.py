"""Scores a node by its load (`load.py`) plus a penalty. The lowest score wins.

A node that is suspect (`guesses.py`) counts as if it held up to 21 more Pods like the new one. That number is
multiplied by the share of the compared nodes that are less suspect. Of three nodes, a single suspect one counts with 14
more, two equally suspect ones with 7 each, and three with none.

So one silent node is avoided. But after an outage, when nearly all nodes are suspect, the first to report again does
not get a whole burst.
"""

from bisect import bisect_left
from collections.abc import Iterable
from operator import attrgetter
from typing import NamedTuple

from sandberth.core.placement.fleet import Node
from sandberth.core.placement.guesses import guesses_about
from sandberth.core.placement.load import Terms, terms_of
from sandberth.core.placement.request import Request

# With K=3, a single suspect node counts with 14 more Pods. So if 100 arrive at ten equal nodes of which one is silent,
# the other nine take them all, at about 11 each. If a node holds fewer than 105, the share is the tighter limit.
MAX_PENALTY_SANDBOXES = 21
MAX_PENALTY_SHARE_OF_A_NODE = 1 / 5
_SCORE = attrgetter("score")


class ScoredNode(NamedTuple):
    node: Node
    score: float
    accounted_cpu: int
    in_progress: int
    report_age_seconds: float | None
    terms: Terms
    severity: int  # The total of the guesses against the node.
    guesses: tuple[str, ...]
    penalty: float = 0.0  # The score includes it.

    @property
    def load(self) -> float:
        return self.terms.load


def _without_penalty(node: Node, request: Request) -> ScoredNode:
    account = node.account
    # Warm Pods count as load only when another warm Pod is placed, so that a pool spreads out.
    accounted = account.scored_cpu(request.parameters.mode, request.now_s, with_warm=request.requirements.warm)
    terms = terms_of(node, request, accounted)
    age_seconds = account.report_age_seconds(request.now_s)
    severity, guesses = guesses_about(node, request)
    return ScoredNode(
        node, terms.load, accounted, account.optimistic.creates_in_progress, age_seconds, terms, severity, guesses
    )


def best_first(nodes: Iterable[Node], request: Request) -> list[ScoredNode]:
    """Score the nodes, and return the best first. Ties keep their random order."""
    scored = [_without_penalty(node, request) for node in nodes]
    severities = sorted([each.severity for each in scored])
    if any(severities):
        for index, each in enumerate(scored):
            if less_suspect := bisect_left(severities, each.severity):
                scored[index] = _with_penalty(each, request, weight=less_suspect / len(scored))
    scored.sort(key=_SCORE)
    return scored


def _with_penalty(scored: ScoredNode, request: Request, weight: float) -> ScoredNode:
    sandboxes = weight * MAX_PENALTY_SANDBOXES
    max_share = weight * MAX_PENALTY_SHARE_OF_A_NODE
    total = load_with(scored, request, sandboxes=sandboxes, max_share=max_share)
    return scored._replace(score=total, penalty=total - scored.score)


def load_with(scored: ScoredNode, request: Request, *, sandboxes: float, max_share: float) -> float:
    """Return a node's load with more Sandboxes of this size, or with fewer if the number is negative.

    The change is at most `max_share` of its capacity.
    """
    node = scored.node
    allocatable = node.facts.allocatable
    requirements = request.requirements

    cpu_capacity = node.overcommitted_cpu(request.parameters.overcommit_percent)
    extra_sandboxes = _clamp(sandboxes, max_share * cpu_capacity / requirements.scored_cpu)

    extra_bytes = sandboxes * requirements.nominal.memory_bytes
    extra_memory_share = _clamp(extra_bytes / max(1, allocatable.memory_bytes), max_share)

    terms = terms_of(
        node, request, scored.accounted_cpu, extra_sandboxes=extra_sandboxes, extra_memory_share=extra_memory_share
    )
    return terms.load


def _clamp(value: float, limit: float) -> float:
    return max(-limit, min(value, limit))
