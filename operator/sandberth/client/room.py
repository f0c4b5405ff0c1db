"""Decides whether a Sandbox lacks only room that others will free. It does no I/O."""

import re

from sandberth.client.errors import Forbidden
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.rejections import TRAITS, ClearedBy
from sandberth.kube.names import EXCEEDS_ALL_NODES, EXCEEDS_WHOLE_QUOTA, QUEUED, PlacedReason, SandboxCondition
from sandberth.kube.resources.sandbox import SandboxStatus

_LACK_OF_ROOM = frozenset(
    rejection
    for rejection, traits in TRAITS.items()
    if traits.cleared_by in {ClearedBy.POD, ClearedBy.NO_EVENT} and rejection is not Rejection.STARTS_FAILING
)
_SCHEDULER_LACKS_ROOM = re.compile(r"\d (Insufficient |Too many pods)")  # As when the Pod waits for an autoscaler.
_FULL_QUOTA = re.compile(r"exceeded quota: .* limited: \S+=[1-9]")


def lacks_only_room(status: SandboxStatus) -> bool:
    """Return whether a Sandbox waits for something that other Pods hold."""
    placed = status.condition(SandboxCondition.PLACED)
    if placed is None or placed.reason not in QUEUED or is_too_large(placed.message):
        return False
    if placed.reason == PlacedReason.QUOTA_EXCEEDED:
        return True
    if _SCHEDULER_LACKS_ROOM.search(placed.message):
        return "no node lists" not in placed.message
    return status.placement is not None and not _LACK_OF_ROOM.isdisjoint(status.placement.rejected)


def is_full_quota(error: Forbidden) -> bool:
    """Return whether a create was refused because other Sandboxes use up a quota on their number."""
    return _FULL_QUOTA.search(str(error)) is not None


def is_too_large(message: str) -> bool:
    return EXCEEDS_ALL_NODES in message or EXCEEDS_WHOLE_QUOTA in message
