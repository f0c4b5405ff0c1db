"""Judges the state of a node, for its NodeCapacity, the log, the metrics, the dashboard and `sandberth top`."""

from typing import NamedTuple

from sandberth.core.accounting.account import Account
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.nodes.health import Health
from sandberth.core.nodes.report import USAGE_EXPIRES_AFTER_INTERVALS, Freshness
from sandberth.core.placement.fleet import Node
from sandberth.core.wording import counted
from sandberth.kube.names import FreshReason, SchedulableReason

_SATURATED_CPU_PERCENT = 95
STALE_MESSAGE = (
    f"its report is stale: none has come for over {USAGE_EXPIRES_AFTER_INTERVALS} intervals, "
    "so its usage may be out of date; check its reporter"
)


class Schedulability(NamedTuple):
    is_schedulable: bool  # For Sandboxes without tolerations.
    reason: SchedulableReason
    message: str = ""
    needs_only_toleration: bool = False  # It is a dedicated node, and nothing but its taints keeps a Sandbox away.


def schedulability_of(node: Node, overcommit_percent: int, now_s: float) -> Schedulability:
    """Return whether a node takes Sandboxes, and why. One without a fresh report still does."""
    if node.unschedulable_reason is not None:
        reason, message = _why_closed(node)
        return Schedulability(False, reason, message)
    if node.health.is_failing:
        return Schedulability(False, SchedulableReason.STARTS_FAILING, failing_message(node.health))
    why_full = _why_full(node, overcommit_percent)
    taints = ", ".join(map(str, node.facts.hard_taints))
    if taints and not node.facts.is_dedicated:
        return Schedulability(False, SchedulableReason.TAINTED, f"it is tainted with {taints}")
    if why_full:
        return Schedulability(False, SchedulableReason.FULL, why_full)
    if taints:
        message = f"it takes Sandboxes that tolerate {taints}"
        return Schedulability(False, SchedulableReason.TAINTED, message, needs_only_toleration=True)
    return _by_report(node.account.freshness(now_s))


def _why_closed(node: Node) -> tuple[SchedulableReason, str]:
    match node.unschedulable_reason:
        case Rejection.NODE_NOT_READY:
            return SchedulableReason.NODE_NOT_READY, "the Node is not ready"
        case Rejection.CORDONED if node.facts.is_leaving:
            return SchedulableReason.CORDONED, "the Node is being removed"
        case Rejection.CORDONED:
            return SchedulableReason.CORDONED, f"the Node is cordoned; to undo that: kubectl uncordon {node.facts.name}"
        case Rejection.DISABLED:
            return SchedulableReason.DISABLED, "spec.unschedulable of its NodeCapacity is true"
    return SchedulableReason.FULL, "it has no allocatable CPU"


def _why_full(node: Node, overcommit_percent: int) -> str:
    account = node.account
    if node.has_max_sandboxes():
        return f"it has reached spec.maxSandboxes of its NodeCapacity, which is {node.settings.max_sandboxes}"
    if account.warm:
        return ""  # Warm Pods can be claimed or preempted.
    allocatable = node.facts.allocatable
    is_used_up = {
        "Pod slots": len(account.allocations) >= allocatable.pods,
        "CPU requests": account.requested.cpu >= allocatable.cpu_millicores,
        "overcommitted CPU": account.held_cpu >= node.overcommitted_cpu(overcommit_percent),
        "memory": account.reserved_memory() >= allocatable.memory_bytes,
    }
    used_up = ", ".join(name for name in is_used_up if is_used_up[name])
    return f"it has run out of {used_up}" if used_up else ""


def _by_report(freshness: Freshness) -> Schedulability:
    if freshness is Freshness.NO_REPORT:
        return Schedulability(True, SchedulableReason.NO_REPORT)
    if freshness is Freshness.STALE:
        return Schedulability(True, SchedulableReason.STALE, STALE_MESSAGE)
    return Schedulability(True, SchedulableReason.SCHEDULABLE)


def unreachable_message(node: Node) -> str:
    """Return what a node that is not ready means for its Sandboxes, or "" if it is ready or has none."""
    if node.facts.ready or not node.account.sandboxes:
        return ""
    subject = counted(node.account.sandboxes, "Sandbox there is", "Sandboxes there are")
    return (
        f"it is not ready, so {subject} unreachable (NodeUnreachable); "
        "repair it, or make sure that it is off and declare it dead (docs/operations.md#a-dead-node)"
    )


class NodeProblem(NamedTuple):
    reason: str
    sentence: str


def problem_of(node: Node, now_s: float) -> NodeProblem | None:
    """Return the gravest thing about a node that an administrator must repair."""
    subject = f"Node {node.facts.name}"
    if message := unreachable_message(node):
        return NodeProblem(SchedulableReason.NODE_NOT_READY, f"{subject}: {message}")
    if not node.facts.ready:
        return None  # Empty nodes are like that whenever they join or leave.
    if node.health.is_failing:
        # The cause is left out, because one that 0.8.0 or earlier has stored may quote a Sandbox's command.
        message = "Pods that start elsewhere fail here (StartsFailing); its NodeCapacity names the last one"
        return NodeProblem(SchedulableReason.STARTS_FAILING, f"{subject}: {message}")
    _, freshness = fresh_reason(node.account, now_s)
    if freshness is FreshReason.STALE:
        return NodeProblem(freshness, f"{subject}: {STALE_MESSAGE}")
    return None


def failing_message(health: Health) -> str:
    """Return why a node is failing, and who avoids it."""
    who = "all namespaces" if health.fails_for_all else f"namespace {', '.join(health.namespaces)}"
    return f"Pods that start elsewhere fail here, so it gets only an occasional try from {who}; last: {health.cause}"


def fresh_reason(account: Account, now_s: float) -> tuple[bool, FreshReason]:
    """Return whether the node's report still counts, and why."""
    match account.freshness(now_s):
        case Freshness.NO_REPORT:
            return False, FreshReason.NO_REPORT
        case Freshness.STALE | Freshness.USAGE_EXPIRED:
            return False, FreshReason.STALE
        case Freshness.FRESH:
            return True, FreshReason.REPORTED


def is_cpu_saturated(node: Node, now_s: float) -> bool:
    """Return whether a node has promised more CPU than it has, and uses nearly all of it. Warm Pods are idle."""
    account = node.account
    if not account.sandboxes or not node.usage.is_fresh(now_s):
        return False
    allocatable = account.allocatable.cpu_millicores
    used = node.usage.measured_cpu(now_s)
    return account.promised_cpu > allocatable and used * 100 >= _SATURATED_CPU_PERCENT * allocatable
