"""Scores a node by how full it would be with the new Sandbox. The lowest score wins.

    score = sqrt(cpu_term ** 2 + memory_term ** 2)

The memory term is 0 unless the memory score is on. The scarcer resource weighs more, but unlike with a maximum the
other still counts.
"""

from collections.abc import Iterable
from math import hypot
from operator import attrgetter
from typing import NamedTuple

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.accounting.usage import expected_cpu
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.pressure import memory_with
from sandberth.core.placement.request import Request


class ScoredNode(NamedTuple):
    node: Node
    score: float
    accounted_cpu: int
    in_progress: int
    report_age_seconds: float | None
    cpu_term: float
    memory_term: float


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


def score(node: Node, request: Request) -> ScoredNode:
    account = node.account
    requirements = request.requirements
    parameters = request.parameters
    now_s = request.now_s
    # Warm Pods count as load only when another warm Pod is placed, so that a pool spreads out.
    accounted = account.scored_cpu(parameters.mode, now_s, with_warm=requirements.warm)
    used = expected_cpu(account, now_s, _cpu_share(node, request))
    cpu_term = _cpu_term(node, requirements.scored_cpu + accounted, used, parameters)
    memory_term = _memory_term(node, request)
    total = hypot(cpu_term, memory_term)
    age_seconds = account.report_age_seconds(now_s)
    return ScoredNode(node, total, accounted, account.in_progress, age_seconds, cpu_term, memory_term)


def best_first(nodes: Iterable[Node], request: Request) -> list[ScoredNode]:
    """The sort is stable, so ties among nodes that were drawn at random are broken at random."""
    return sorted((score(node, request) for node in nodes), key=attrgetter("score"))


def score_without(scored: ScoredNode, request: Request, *, sandboxes: float, max_share: float) -> float:
    """Return the score with some Sandboxes of this size taken off the node, but at most `max_share` of its capacity."""
    node = scored.node
    allocatable = node.facts.allocatable
    requirements = request.requirements

    cpu_capacity = allocatable.cpu_millicores * node.overcommit_percent(request.parameters.overcommit_percent) / 100
    removed_cpu = min(sandboxes * requirements.scored_cpu, max_share * cpu_capacity)
    removed_usage = removed_cpu * _cpu_share(node, request)
    cpu_term = scored.cpu_term - _cpu_term(node, removed_cpu, removed_usage, request.parameters)

    removed_memory_share = sandboxes * requirements.nominal.memory_bytes / max(1, allocatable.memory_bytes)
    memory_term = scored.memory_term - min(removed_memory_share, max_share)

    return hypot(max(0.0, cpu_term), max(0.0, memory_term))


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


def _cpu_share(node: Node, request: Request) -> float:
    """Return the share of their CPU that Sandboxes are projected to use."""
    if not request.parameters.projected_usage:
        return 0.0
    # Until a share is learned, assume full use on a measured node. Any other node has no usage to project from.
    is_measured = request.now_s <= node.account.measurement.counts_until_s
    assumed_share = 1.0 if is_measured else 0.0
    return request.fleet.ledger.usage.cpu.value(default=assumed_share)
