"""Checks that each node has a NodeCapacity with a usable report, and that some node accepts Sandboxes."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime

from sandberth.cli.common.conditions import condition_of
from sandberth.cli.doctor.checks.finding import Finding, error, ok, some, warning
from sandberth.cli.doctor.checks.installation import Installation, Object, Unread, instant
from sandberth.cli.doctor.checks.objects import skipped
from sandberth.cli.doctor.checks.sandboxpods import last_attempt
from sandberth.core.nodes.constraints import Constraints, PodToleration
from sandberth.core.nodes.facts import NodeFacts
from sandberth.core.nodes.report import REPORT_EXPIRES_AFTER_INTERVALS
from sandberth.core.wording import counted
from sandberth.kube.names import SchedulableReason
from sandberth.kube.resources.nodes import convert_node, node_facts

_CHECK = "nodes"
_MAX_EVENT_AGE_SECONDS = 600  # The operator repeats an Event every five minutes while its cause lasts.
_REPORTER = "see the reporter's Pod on that node and its log (docs/reporter.md, When something is wrong)"
_VIRTUAL_NODE_LABELS = {("eks.amazonaws.com/compute-type", "fargate"), ("type", "virtual-kubelet")}


def check_coverage(
    installation: Installation, now: datetime, tolerations: Sequence[PodToleration] = ()
) -> Iterator[Finding]:
    nodes = installation.nodes
    capacities = installation.capacities
    if isinstance(nodes, Unread):
        yield skipped(_CHECK, nodes)
        return
    if isinstance(capacities, Unread):
        yield skipped(_CHECK, capacities)
        return
    if not nodes:
        yield warning(_CHECK, "there are no nodes", "add one")
        return
    uids = {node["metadata"]["uid"]: node["metadata"]["name"] for node in nodes}
    owned = {uid: capacity for capacity in capacities for uid in _owners(capacity) if uid in uids}
    virtual = {node["metadata"]["uid"] for node in nodes if _is_virtual(node)}
    with_reporter = {uid: name for uid, name in uids.items() if uid not in virtual}
    conditions = {uid: condition_of(capacity, "Schedulable") for uid, capacity in owned.items()}
    schedulable = sum(each.get("status") == "True" for each in conditions.values())
    tainted_uids = {uid for uid, each in conditions.items() if each.get("reason") == SchedulableReason.TAINTED}
    tainted = [node_facts(convert_node(node)) for node in nodes if node["metadata"]["uid"] in tainted_uids]
    tolerable = [node for node in tainted if _is_tolerable(node, tolerations)]
    findings = [
        *_missing(uids, owned),
        *_left_over(capacities, uids),
        *_unreported(owned, with_reporter),
        *_outdated(list(owned.values()), now),
        *_failing(list(owned.values())),
    ]
    if conditions and not schedulable and not tolerable:
        findings.append(_no_usable_node(list(conditions.values())))
    yield from findings
    if not findings:
        taking = str(schedulable + len(tolerable))
        if tolerable:
            taints = sorted({str(taint) for node in tolerable for taint in node.hard_taints})
            taking += f" ({len(tolerable)} with a toleration for {some(taints)})"
        reported = "all but the virtual ones" if virtual else "all"
        yield ok(_CHECK, f"{counted(len(nodes), 'node')}, {reported} reported; Sandboxes can go to {taking}")


def _is_tolerable(node: NodeFacts, tolerations: Sequence[PodToleration]) -> bool:
    """Return whether Sandboxes can use a tainted node. If the user names no tolerations, any dedicated one counts."""
    if not tolerations:
        return node.is_dedicated
    return not Constraints(tolerations=tuple(tolerations)).untolerated_taints(node)


def _is_virtual(node: Object) -> bool:
    """Return whether the reporter's DaemonSet leaves a node out."""
    labels = node["metadata"].get("labels") or {}
    return not _VIRTUAL_NODE_LABELS.isdisjoint(labels.items())


def check_zombies(installation: Installation, now: datetime) -> Iterator[Finding]:
    """Report the nodes that still list deleted Sandboxes, if an Event of the operator confirms that.

    Any report lists those that were deleted since it was written. Only the operator sees whether the next ones do too.
    """
    check = "left running"
    capacities = installation.capacities
    sandboxes = installation.sandboxes
    if isinstance(capacities, Unread) or isinstance(sandboxes, Unread):
        # Skip this check, because other checks already report that NodeCapacities or Sandboxes could not be read.
        return
    attempts = {sandbox["metadata"]["uid"]: last_attempt(sandbox) for sandbox in sandboxes}
    # In node reports, a warm Pod's attempt ID contains its pool's UID in place of a Sandbox's UID.
    if not isinstance(installation.pools, Unread):
        attempts |= {pool["metadata"]["uid"]: 0 for pool in installation.pools}
    by_node: dict[str, int] = {}
    for capacity in capacities:
        reported = _report(capacity).get("sandboxes") or ()
        gone = sum(_is_left_over(str(line).partition(" ")[0], attempts) for line in reported)
        if gone:
            by_node[capacity["metadata"]["name"]] = gone
    events = installation.zombie_events if by_node else ()
    if isinstance(events, Unread):
        yield skipped(check, events)
        return
    confirmed = {each["involvedObject"].get("name") for each in events if _is_recent(each, now)}
    by_node = {name: count for name, count in by_node.items() if name in confirmed}
    if by_node:
        nodes = some([f"{name} ({count})" for name, count in sorted(by_node.items())])
        if isinstance(installation.pools, Unread):
            nodes += "; they may be warm Pods, because the pools cannot be read"
        yield warning(
            check,
            f"{counted(sum(by_node.values()), 'zombie')} on {nodes}",
            "the count includes deletes since the last report, but a Pod was probably force-deleted or orphaned: "
            "look for it with kubectl get pods -A --selector sandberth.dev/attempt, or restart the node",
        )
    else:
        yield ok(check, "no node reports a zombie")


def _is_recent(event: Object, now: datetime) -> bool:
    repeated_at = instant(event.get("lastTimestamp")) or now
    return (now - repeated_at).total_seconds() <= _MAX_EVENT_AGE_SECONDS


def _is_left_over(attempt_id: str, attempts: Mapping[str, int]) -> bool:
    """Return whether an attempt ID in a node report belongs to a deleted Sandbox or to an earlier placement attempt."""
    uid, _, number = attempt_id.rpartition(".")
    return uid not in attempts or (number.isdecimal() and int(number) < attempts[uid])


def unmatched_uids(nodes: Sequence[Object] | Unread, capacities: Sequence[Object] | Unread) -> set[str]:
    """Return the UIDs of the nodes without a NodeCapacity, and of the NodeCapacities without a node."""
    if isinstance(nodes, Unread) or isinstance(capacities, Unread):
        return set()
    node_uids = {node["metadata"]["uid"] for node in nodes}
    owners = {uid for capacity in capacities for uid in _owners(capacity)}
    left_over = {each["metadata"]["uid"] for each in capacities if node_uids.isdisjoint(_owners(each))}
    return (node_uids - owners) | left_over


def _missing(uids: dict[str, str], owned: dict[str, Object]) -> Iterator[Finding]:
    missing = sorted(name for uid, name in uids.items() if uid not in owned)
    if missing:
        yield error(
            _CHECK,
            f"{counted(len(missing), 'node')} without a NodeCapacity: {some(missing)}",
            "the operator should create them immediately: see the findings about it, and its log",
        )


def _left_over(capacities: Sequence[Object], uids: dict[str, str]) -> Iterator[Finding]:
    names = sorted(each["metadata"]["name"] for each in capacities if not any(uid in uids for uid in _owners(each)))
    if names:
        yield warning(
            _CHECK,
            f"{counted(len(names), 'NodeCapacity', 'NodeCapacities')} without a node: {some(names)}",
            "kubectl delete nodecapacity NAME, if the garbage collector does not",
        )


def _unreported(owned: dict[str, Object], uids: dict[str, str]) -> Iterator[Finding]:
    by_reason: dict[str, list[str]] = defaultdict(list)
    for uid, capacity in owned.items():
        fresh = condition_of(capacity, "Fresh")
        if uid in uids and fresh.get("status") != "True":
            by_reason[str(fresh.get("reason") or "NoReport")].append(uids[uid])
    finding = error if sum(map(len, by_reason.values())) == len(uids) else warning
    for reason, nodes in sorted(by_reason.items()):
        what = "has a stale report" if reason == "Stale" else "has no report"
        whose = f"{counted(len(nodes), 'node')}: each {what} ({reason}): {some(sorted(nodes))}"
        yield finding(_CHECK, f"{whose}; placement can only guess how much is in use there", _REPORTER)


def _outdated(capacities: Sequence[Object], now: datetime) -> Iterator[Finding]:
    """Report an error if all node reports are old but still marked Fresh, as happens when the operator is down."""
    ages = []
    for report in map(_report, capacities):
        reported_at = instant(report.get("reportedAt"))
        if reported_at is not None:
            ages.append((now - reported_at).total_seconds() / max(0.1, float(report.get("intervalSeconds") or 20)))
    all_marked_stale = all(condition_of(capacity, "Fresh").get("status") != "True" for capacity in capacities)
    if ages and min(ages) > REPORT_EXPIRES_AFTER_INTERVALS and not all_marked_stale:
        yield error(
            _CHECK,
            f"the newest report of any node is {min(ages):.0f} intervals old, by the clock of this machine, and no "
            "operator has reported that",
            "see the findings about operator and reporter",
        )


def _failing(capacities: Sequence[Object]) -> Iterator[Finding]:
    conditions = {each["metadata"]["name"]: condition_of(each, "Schedulable") for each in capacities}
    names = sorted(name for name, each in conditions.items() if each.get("reason") == SchedulableReason.STARTS_FAILING)
    if names:
        yield warning(
            _CHECK,
            f"starts fail on {some(names)}; {names[0]}: {conditions[names[0]].get('message')}",
            "check the node's container runtime, network plugin and disk; it is used again once a Pod starts there",
        )


def _no_usable_node(conditions: Sequence[Object]) -> Finding:
    reasons = Counter(str(each.get("reason") or "not evaluated yet") for each in conditions)
    summary = ", ".join(f"{count} {reason}" for reason, count in sorted(reasons.items()))
    return error(_CHECK, f"no node takes Sandboxes: {summary}", "kubectl describe nodecapacities")


def _owners(capacity: Object) -> list[str]:
    owners = capacity["metadata"].get("ownerReferences") or []
    return [owner["uid"] for owner in owners if owner.get("kind") == "Node"]


def _report(capacity: Object) -> Object:
    report: Object = (capacity.get("status") or {}).get("report") or {}
    return report
