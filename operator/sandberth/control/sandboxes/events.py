"""What becomes an Event: long waits, lost Pods, nodes that refused, nodes that run what nobody knows of."""

import logging

from pydantic import ValidationError

from sandberth.control.cache.cluster import State
from sandberth.control.cache.phases import Standing
from sandberth.control.cache.streams import SandboxSeen
from sandberth.control.telemetry.events import About
from sandberth.core.fleet import Node
from sandberth.flags import low_overcommit
from sandberth.kube import names
from sandberth.kube.names import PlacedReason, SandboxCondition

LOG = logging.getLogger(__name__)
TOLD_AFTER_SECONDS = 30.0  # a wait that is shorter concerns nobody
ZOMBIES = "Zombies"


def of_sandbox(seen: SandboxSeen) -> About:
    """Return what Events about a Sandbox refer to."""
    return About(names.API_VERSION, names.SANDBOX_KIND, seen.namespace, seen.name, seen.uid)


def tell_attempt_ended(state: State, seen: SandboxSeen, reason: PlacedReason, message: str) -> None:
    """A Pod was lost, or refused by its node: the Sandbox is placed anew, elsewhere as a rule."""
    text = f"{message}; it is placed anew"
    state.events.tell(state.metrics, state.now_s(), of_sandbox(seen), reason.value, text)


def tell_zombies(state: State, node: Node) -> None:
    """Tell of a node that still runs sandboxes whose Pods are gone; one beyond what may be told now comes later."""
    count = node.account.zombies
    if not count:
        return
    about, now_s = About("v1", "Node", "default", node.facts.name, node.facts.uid), state.now_s()
    if state.events.has_room(about, ZOMBIES, now_s):
        message = (
            f"still runs {count} sandboxes whose Pods are gone, as after a force-delete; only its report shows them"
        )
        state.events.tell(state.metrics, now_s, about, ZOMBIES, message)


def tell_low_overcommit(state: State, node: Node) -> None:
    """Warn of a NodeCapacity whose overcommitPercent looks like a factor."""
    capacity = state.streams.capacities.by_name("", node.facts.name)
    message = low_overcommit("spec.overcommitPercent", node.settings.overcommit_percent)
    if capacity is not None and message is not None:
        about = About(names.API_VERSION, names.NODECAPACITY_KIND, "default", capacity.name, capacity.uid)
        state.events.tell(state.metrics, state.now_s(), about, names.LOW_OVERCOMMIT, message, case=message)


def tell_waits(state: State, standing: Standing) -> None:
    """Tell of Sandboxes that have waited long for one reason; those beyond what may be told now come later."""
    now_s = state.now_s()
    for uid, reason in standing.overdue(TOLD_AFTER_SECONDS):
        seen = state.streams.sandboxes.get(uid)
        if seen is not None and not state.events.has_room(of_sandbox(seen), reason, now_s):
            continue
        standing.told(uid, reason)
        if seen is not None:
            state.events.tell(state.metrics, now_s, of_sandbox(seen), reason, _why(seen))


def _why(seen: SandboxSeen) -> str:
    """Return what the status says of a wait."""
    try:
        placed = seen.parse().status.condition(SandboxCondition.PLACED)
    except ValidationError:
        placed = None
    message = "" if placed is None else placed.message
    return f"has waited for more than {TOLD_AFTER_SECONDS:.0f} s: {message}"
