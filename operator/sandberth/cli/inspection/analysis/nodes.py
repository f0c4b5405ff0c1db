"""Builds the table rows that describe each node."""

import re
from dataclasses import dataclass, replace

from sandberth.cli.inspection.analysis.clustersnapshot import ClusterSnapshot
from sandberth.control.nodes.conditions import fresh_reason, schedulability_of
from sandberth.core.accounting.reconciliation import unconfirmed_among
from sandberth.core.nodes.constraints import PodToleration, Rejection
from sandberth.core.nodes.report import Freshness
from sandberth.core.placement.bestofk import rank_all
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.spare import needed_nodes
from sandberth.core.resources import Resources
from sandberth.kube.names import FreshReason


@dataclass(frozen=True, slots=True)
class NodeRow:
    """The table row of one node. `score` is None if the Sandbox does not fit; `rejection` is then the reason.

    `accounted` is the load that the score counts under current flags. `in_progress` comes from the operator's last
    status write and can be about 30 s old in a burst.
    """

    name: str
    is_schedulable: bool
    reason: str
    allocatable: Resources
    allocatable_pods: int
    overcommit_percent: int
    overcommitted_cpu_millicores: float
    reported: Resources | None
    used: Resources | None
    accounted: Resources
    requested: Resources
    unconfirmed: Resources
    unconfirmed_count: int
    in_progress: int
    sandboxes: int
    starting: int
    warm: int
    warm_cpu_millicores: int
    pods: int
    report_age_seconds: float | None
    freshness: Freshness
    score: float | None
    rejection: Rejection | None
    is_spare: bool = False
    is_dedicated: bool = False  # It works, for Sandboxes that tolerate its taints.
    is_for_system_pods: bool = False
    is_stale: bool = False

    @property
    def load_fraction(self) -> float:
        """The node's accounted CPU divided by its overcommitted CPU capacity, or 0 if the node has no CPU."""
        capacity = self.overcommitted_cpu_millicores
        return self.accounted.cpu_millicores / capacity if capacity else 0.0


def rows_of(snapshot: ClusterSnapshot, requirements: Requirements) -> list[NodeRow]:
    """Score the nodes for a Sandbox in the user's namespace, and the dedicated ones as if it tolerated their taints."""
    requirements = replace(requirements, namespace=snapshot.own_namespace)
    ordinary = _scores_or_rejections(snapshot, requirements)
    tolerant = ordinary
    if any(node.facts.is_dedicated for node in snapshot.fleet.nodes.values()):
        constraints = replace(requirements.constraints, tolerations=(PodToleration(operator="Exists"),))
        tolerant = _scores_or_rejections(snapshot, replace(requirements, constraints=constraints))
    needed = needed_nodes(snapshot.fleet, requirements, snapshot.parameters, snapshot.now_s)
    rows = []
    for node in snapshot.fleet.nodes.values():
        results = tolerant if node.facts.is_dedicated else ordinary
        rows.append(_row(snapshot, node, results.get(node), is_spare=needed.is_spare(node)))
    return sorted(rows, key=lambda row: natural(row.name))


def _scores_or_rejections(snapshot: ClusterSnapshot, requirements: Requirements) -> dict[Node, float | Rejection]:
    candidates, rejected = rank_all(snapshot.state.request(requirements))
    scores = {candidate.node: candidate.score for candidate in candidates}
    rejections = {node: why for why, nodes in rejected.items() for node in nodes}
    return {**scores, **rejections}


def natural(name: str) -> tuple[tuple[int, int, str], ...]:
    """Return a sort key that puts node-2 before node-10."""
    return tuple((0, int(part), "") if part.isdecimal() else (1, 0, part) for part in re.findall(r"\d+|\D+", name))


def _row(snapshot: ClusterSnapshot, node: Node, result: float | Rejection | None, *, is_spare: bool) -> NodeRow:
    account = node.account
    facts = node.facts
    default_percent = snapshot.parameters.overcommit_percent
    schedulability = schedulability_of(node, default_percent, snapshot.now_s)
    _, fresh = fresh_reason(account, snapshot.now_s)
    report = account.report
    unconfirmed = unconfirmed_among(account.allocations.values(), report)
    capacity = snapshot.state.stores.capacities.by_name("", facts.name)
    view = None if capacity is None or capacity.owner_node_uid != facts.uid else capacity.status.view
    return NodeRow(
        name=facts.name,
        is_schedulable=schedulability.is_schedulable,
        reason=schedulability.reason.value,
        allocatable=Resources(facts.allocatable.cpu_millicores, facts.allocatable.memory_bytes),
        allocatable_pods=facts.allocatable.pods,
        overcommit_percent=node.overcommit_percent(default_percent),
        overcommitted_cpu_millicores=node.overcommitted_cpu(default_percent),
        reported=None if report is None else report.allocated,
        used=None if report is None else report.used,
        accounted=account.accounted(snapshot.parameters.mode, snapshot.now_s),
        requested=Resources(account.requested.cpu, account.requested.memory),
        unconfirmed=unconfirmed.size,
        unconfirmed_count=unconfirmed.pods,
        in_progress=0 if view is None else view.in_progress,
        sandboxes=account.sandboxes,
        starting=account.starting,
        warm=account.warm,
        warm_cpu_millicores=account.score.warm_cpu,
        pods=len(account.allocations),
        report_age_seconds=account.report_age_seconds(snapshot.now_s),
        freshness=account.freshness(snapshot.now_s),
        score=None if isinstance(result, Rejection) else result,
        rejection=result if isinstance(result, Rejection) else None,
        is_spare=is_spare,
        is_dedicated=schedulability.needs_only_toleration,
        is_for_system_pods=facts.is_for_system_pods,
        is_stale=fresh is FreshReason.STALE,
    )
