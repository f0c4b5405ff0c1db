"""Describes the actions that `decide` can return. `placer.py` carries them out."""

from dataclasses import KW_ONLY, dataclass
from enum import Enum, auto
from math import inf
from typing import Any

from sandberth.control.scheduling.quota import whole_quota_remark
from sandberth.control.scheduling.warmstart import Hit
from sandberth.core.placement.choice import NodeChoice
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Node
from sandberth.kube.names import PlacedReason
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.sandbox import Decision


@dataclass(frozen=True, slots=True)
class Claim:
    """Take a warm Pod."""

    hit: Hit
    requirements: Requirements


@dataclass(frozen=True, slots=True)
class Create:
    """Reserve room on the chosen node, and create the Pod there."""

    node: Node
    pod: dict[str, Any]
    requirements: Requirements
    choice: NodeChoice


@dataclass(frozen=True, slots=True)
class CreateUnbound:
    """Create the Pod without a node and without a reservation. Then decide again."""

    pod: dict[str, Any]
    requirements: Requirements


@dataclass(frozen=True, slots=True)
class Bind:
    """Reserve room on the chosen node, and bind the unbound Pod to it."""

    node: Node
    pod: PodFacts
    requirements: Requirements
    choice: NodeChoice


@dataclass(frozen=True, slots=True)
class Replace:
    """Delete the unbound Pod. The next attempt makes another."""

    pod: PodFacts
    why: str
    is_ineffective: bool = False  # The Pod is up to date, but cannot get the Sandbox a node.


@dataclass(frozen=True, slots=True)
class ReplaceForFlags:
    """Delete the unbound Pod, because the next one will differ. The Sandbox keeps its position in the queue."""

    pod: PodFacts
    requirements: Requirements


@dataclass(frozen=True, slots=True)
class ReplaceForNode:
    """Delete the unbound Pod, because a node has room now and only kube-scheduler can bind the Sandbox's Pod."""

    node: Node
    pod: PodFacts
    requirements: Requirements
    choice: NodeChoice


@dataclass(frozen=True, slots=True)
class Delegate:
    """Create the Pod without a node, so that kube-scheduler chooses one."""

    pod: dict[str, Any]
    choice: NodeChoice | None


class Until(Enum):
    """What ends a wait, besides its timer and a change of the Sandbox."""

    TIMER = auto()  # Nothing else does. The Sandbox leaves the queues, so that it blocks nobody.
    NEW_BACKOFF = auto()  # Its Pod is or would be rejected, so it pauses, for longer each time.
    CURRENT_BACKOFF = auto()
    QUOTA = auto()  # It joins the queue for quota.
    ROOM = auto()  # It joins the queue for nodes. The wait must have requirements, and a reason of WAITS_FOR_NODE.
    HEAD_IS_PLACED = auto()  # It stays where it is in the queue for nodes, behind an equal Sandbox.


@dataclass(frozen=True, slots=True)
class Wait:
    """Get no Pod yet, and say why in the status. Without a reason the status is not written."""

    reason: PlacedReason | None
    message: str = ""
    _: KW_ONLY
    until: Until
    retry_seconds: float = 10.0
    requirements: Requirements | None = None
    choice: NodeChoice | None = None
    copied_record: Decision | None = None  # Stands in for a choice, if the message is that of an equal Sandbox.
    pod_to_mark: PodFacts | None = None  # It is marked as unschedulable, so that an autoscaler adds a node.


Action = Claim | Create | CreateUnbound | Bind | Replace | ReplaceForFlags | ReplaceForNode | Delegate | Wait


def rejected(reason: PlacedReason, message: str, requirements: Requirements | None) -> Wait:
    """Return the wait of a Sandbox whose Pod the API server has rejected, or would reject."""
    if reason is PlacedReason.QUOTA_EXCEEDED and (remark := whole_quota_remark(message)):
        message = f"{remark}: {message}"
    return Wait(reason, message, until=Until.NEW_BACKOFF, retry_seconds=inf, requirements=requirements)
