"""Scores a node by how full it would be with the new Sandbox. The lowest score wins.

    score = sqrt(cpu_term ** 2 + memory_term ** 2) + penalty

The memory term is 0 unless the memory score is on. The scarcer resource weighs more, but unlike with a maximum the
other still counts.

A node with a penalty counts as if it held some more Sandboxes. Their number is in proportion to the share of the
compared nodes against which less is guessed. So a single suspect node is spared, a guess about nearly all nodes does
nearly nothing, and no number of guesses adds up to more than the maximum.
"""

from bisect import bisect_left
from collections.abc import Iterable
from math import hypot, inf
from operator import attrgetter
from typing import NamedTuple

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.accounting.usage import expected_cpu
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.guesses import guesses_about
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.pressure import memory_with
from sandberth.core.placement.request import Request

# With K=3, a single suspect node gets two thirds of this, which spares it in a burst of ten Sandboxes for each node.
MAX_PENALTY_SANDBOXES = 21
MAX_PENALTY_SHARE_OF_A_NODE = 1 / 5


class ScoredNode(NamedTuple):
    node: Node
    score: float
    accounted_cpu: int
    in_progress: int
    report_age_seconds: float | None
    cpu_term: float
    memory_term: float
    severity: int  # The total of the guesses against the node.
    guesses: tuple[str, ...]
    penalty: float = 0.0  # The score includes it.

    @property
    def load(self) -> float:
        return hypot(self.cpu_term, self.memory_term)


def cpu_score(
    asked_cpu: int,
    accounted_cpu: float,
    used_cpu: float,
    allocatable_cpu: float,
    *,
    alpha_percent: int,
    overcommit_percent: int,
) -> float:
    """Return (asked + accounted + alpha x used) / (overcommit ratio x allocatable). An emptier node scores lower.

    All amounts are in millicores. A node without CPU is never drawn, and would raise ZeroDivisionError.
    """
    load = 100 * (asked_cpu + accounted_cpu) + alpha_percent * used_cpu
    return load / (overcommit_percent * allocatable_cpu)


def _without_penalty(node: Node, request: Request) -> ScoredNode:
    account = node.account
    requirements = request.requirements
    parameters = request.parameters
    now_s = request.now_s
    # Warm Pods count as load only when another warm Pod is placed, so that a pool spreads out.
    accounted = account.scored_cpu(parameters.mode, now_s, with_warm=requirements.warm)
    used = expected_cpu(account, now_s, _cpu_share(request))
    cpu_term = _cpu_term(node, requirements.scored_cpu + accounted, used, parameters)
    memory_term = _memory_term(node, request)
    total = hypot(cpu_term, memory_term)
    age_seconds = account.report_age_seconds(now_s)
    severity, guesses = guesses_about(node, request)
    return ScoredNode(
        node, total, accounted, account.in_progress, age_seconds, cpu_term, memory_term, severity, guesses
    )


def best_first(nodes: Iterable[Node], request: Request) -> list[ScoredNode]:
    """The sort is stable, so ties among nodes that were drawn at random are broken at random."""
    scored = [_without_penalty(node, request) for node in nodes]
    severities = sorted([each.severity for each in scored])
    for index, each in enumerate(scored):
        if less_suspect := bisect_left(severities, each.severity):
            scored[index] = _with_penalty(each, request, weight=less_suspect / len(scored))
    return sorted(scored, key=attrgetter("score"))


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

    cpu_capacity = allocatable.cpu_millicores * node.overcommit_percent(request.parameters.overcommit_percent) / 100
    added_cpu = _clamp(sandboxes * requirements.scored_cpu, max_share * cpu_capacity)
    added_usage = added_cpu * _cpu_share(request)
    cpu_term = scored.cpu_term + _cpu_term(node, added_cpu, added_usage, request.parameters)

    memory_term = scored.memory_term
    if memory_term:
        added_memory = sandboxes * requirements.nominal.memory_bytes
        memory_term += _clamp(added_memory / max(1, allocatable.memory_bytes), max_share)

    return hypot(max(0.0, cpu_term), max(0.0, memory_term))


def _clamp(value: float, limit: float) -> float:
    return max(-limit, min(value, limit))


def _memory_term(node: Node, request: Request) -> float:
    if not request.parameters.memory_score or request.parameters.mode is AccountingMode.METRICS:
        return 0.0
    account = node.account
    requirements = request.requirements
    reserved = account.held_memory + requirements.nominal.memory_bytes
    if not requirements.warm:
        reserved -= account.score.warm_memory
    used = memory_with(node, requirements, request.now_s)
    return max(reserved, used) / max(1, account.allocatable.memory_bytes)


def _cpu_term(node: Node, accounted: float, used: float, parameters: Parameters) -> float:
    """`accounted` includes the CPU that is asked for."""
    return cpu_score(
        asked_cpu=0,
        accounted_cpu=accounted,
        used_cpu=used,
        allocatable_cpu=node.facts.allocatable.cpu_millicores,
        alpha_percent=parameters.alpha_percent,
        overcommit_percent=node.overcommit_percent(parameters.overcommit_percent),
    )


def _cpu_share(request: Request) -> float:
    """Return the share of their CPU that Sandboxes are projected to use."""
    if not request.parameters.projected_usage:
        return 0.0
    # Until a share is learned, assume full use, unless no node reports usage. It must be the same for all nodes, or a
    # silent one would seem to fill more slowly.
    usage = request.fleet.ledger.usage
    assumed_share = 1.0 if usage.fresh_until_s > -inf else 0.0
    return usage.cpu.value(default=assumed_share)
