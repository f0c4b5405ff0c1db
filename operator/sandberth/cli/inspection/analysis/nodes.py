"""Builds the table rows that describe each node, and measures how evenly the nodes are loaded."""

import re
from dataclasses import dataclass, replace

from sandberth.cli.inspection.analysis.clustersnapshot import ClusterSnapshot
from sandberth.control.nodes.capacities import schedulable_reason
from sandberth.core.accounting.reconciliation import unconfirmed_among
from sandberth.core.evenness import Evenness, evenness
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.nodes.report import Freshness
from sandberth.core.placement.bestofk import rank_all
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.spare import needed_nodes
from sandberth.core.resources import Resources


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

    @property
    def load_fraction(self) -> float:
        """The node's accounted CPU divided by its overcommitted CPU capacity, or 0 if the node has no CPU."""
        cpu = self.overcommit_percent * self.allocatable.cpu_millicores
        return 100 * self.accounted.cpu_millicores / cpu if cpu else 0.0


def rows_of(snapshot: ClusterSnapshot, requirements: Requirements) -> list[NodeRow]:
    """Score the nodes for a Sandbox in the user's namespace, because its expected usage depends on that."""
    requirements = replace(requirements, namespace=snapshot.own_namespace)
    candidates, rejected = rank_all(snapshot.state.request(requirements))
    scores = {candidate.node.facts.uid: candidate.score for candidate in candidates}
    reasons = {node.facts.uid: why for why, nodes in rejected.items() for node in nodes}
    needed = needed_nodes(snapshot.fleet, requirements, snapshot.parameters, snapshot.now_s)
    rows = [
        _row(snapshot, node, scores.get(uid), reasons.get(uid), is_spare=needed.is_spare(node))
        for uid, node in snapshot.fleet.nodes.items()
    ]
    return sorted(rows, key=lambda row: natural(row.name))


def natural(name: str) -> tuple[tuple[int, int, str], ...]:
    """Return a sort key that puts node-2 before node-10."""
    return tuple((0, int(part), "") if part.isdecimal() else (1, 0, part) for part in re.findall(r"\d+|\D+", name))


def _row(
    snapshot: ClusterSnapshot, node: Node, score: float | None, rejection: Rejection | None, *, is_spare: bool
) -> NodeRow:
    account = node.account
    facts = node.facts
    default_percent = snapshot.parameters.overcommit_percent
    is_schedulable, reason = schedulable_reason(node, default_percent, snapshot.now_s)
    report = account.report
    unconfirmed = unconfirmed_among(account.allocations.values(), report)
    capacity = snapshot.state.stores.capacities.by_name("", facts.name)
    view = None if capacity is None or capacity.owner_node_uid != facts.uid else capacity.status.view
    return NodeRow(
        name=facts.name,
        is_schedulable=is_schedulable,
        reason=reason.value,
        allocatable=Resources(facts.allocatable.cpu_millicores, facts.allocatable.memory_bytes),
        allocatable_pods=facts.allocatable.pods,
        overcommit_percent=node.overcommit_percent(default_percent),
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
        score=score,
        rejection=rejection,
        is_spare=is_spare,
    )


def evenness_of(rows: list[NodeRow]) -> Evenness:
    """Return how evenly load is spread over the nodes that are schedulable or hold Sandboxes or warm Pods.

    Spare nodes are left out, because they are meant to run empty.
    """
    counted = [row for row in rows if (row.is_schedulable or row.sandboxes or row.warm) and not row.is_spare]
    return evenness([row.sandboxes for row in counted], [row.load_fraction for row in counted])
