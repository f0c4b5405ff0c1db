"""Decides whether a Sandbox lacks only room that others will free. It does no I/O."""

from sandberth.client.errors import Forbidden
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.rejections import TRAITS, ClearedBy
from sandberth.kube.names import EXCEEDS_ALL_NODES, EXCEEDS_WHOLE_QUOTA, QUEUED, PlacedReason, SandboxCondition
from sandberth.kube.phrases import insufficient_resources, quota_amounts
from sandberth.kube.resources.sandbox import SandboxStatus

_LACK_OF_ROOM = frozenset(
    rejection
    for rejection, traits in TRAITS.items()
    if traits.cleared_by in {ClearedBy.POD, ClearedBy.NO_EVENT} and rejection is not Rejection.STARTS_FAILING
)


def lacks_only_room(status: SandboxStatus) -> bool:
    """Return whether a Sandbox waits for something that other Pods hold."""
    placed = status.condition(SandboxCondition.PLACED)
    if placed is None or placed.reason not in QUEUED or is_too_large(placed.message):
        return False
    if placed.reason == PlacedReason.QUOTA_EXCEEDED:
        return True
    if insufficient_resources(placed.message):  # kube-scheduler has its Pod, as while that waits for an autoscaler.
        return "no node lists" not in placed.message
    return status.placement is not None and not _LACK_OF_ROOM.isdisjoint(status.placement.rejected)


def is_full_quota(error: Forbidden) -> bool:
    """Return whether a create was refused because other Sandboxes use up a quota on their number."""
    limits = quota_amounts(str(error)).hard.values()
    return any(not limit.startswith("0") for limit in limits)  # Nobody can free anything of a quota of 0.


def is_too_large(message: str) -> bool:
    return EXCEEDS_ALL_NODES in message or EXCEEDS_WHOLE_QUOTA in message
