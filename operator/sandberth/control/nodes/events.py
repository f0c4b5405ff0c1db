"""Events about nodes: zombies, failing starts, unreachable Sandboxes, and an implausible overcommitment."""

from sandberth.control.cache.cluster import State
from sandberth.control.nodes.conditions import failing_message, unreachable_message
from sandberth.control.telemetry.events import InvolvedObject
from sandberth.core.placement.fleet import Node
from sandberth.flags import low_overcommit
from sandberth.kube import names

ZOMBIES = "Zombies"


def report_zombies(state: State, node: Node) -> None:
    """Record an Event about a node's zombies. If rate-limited, a later call records it."""
    if count := node.account.reconciliation.zombies:
        message = (
            f"still runs {count} sandboxes whose Pods are gone, as after a force-delete; only its report shows them"
        )
        _report(state, node, ZOMBIES, message)


def report_failing_starts(state: State, node: Node) -> None:
    """Record an Event about a failing node. If rate-limited, a later call records it."""
    if node.health.is_failing:
        _report(state, node, names.SchedulableReason.STARTS_FAILING.value, failing_message(node.health))


def report_unreachable(state: State, node: Node) -> None:
    """Record an Event about a node that has Sandboxes and is not ready. If rate-limited, a later call records it."""
    if message := unreachable_message(node):
        _report(state, node, names.ReadyReason.NODE_UNREACHABLE.value, message)


def _report(state: State, node: Node, reason: str, message: str) -> None:
    about = InvolvedObject("v1", "Node", "default", node.facts.name, node.facts.uid)
    now_s = state.now_s()
    if state.events.allows(about, reason, now_s):
        state.events.record(state.metrics, now_s, about, reason, message)


def report_low_overcommit(state: State, node: Node) -> None:
    """Warn of a NodeCapacity whose overcommitPercent is so low that it was probably meant as a factor."""
    capacity = state.stores.capacities.by_name("", node.facts.name)
    message = low_overcommit("spec.overcommitPercent", node.settings.overcommit_percent)
    if capacity is not None and message is not None:
        about = InvolvedObject(names.API_VERSION, names.NODECAPACITY_KIND, "default", capacity.name, capacity.uid)
        state.events.record(state.metrics, state.now_s(), about, names.LOW_OVERCOMMIT, message, case=message)
