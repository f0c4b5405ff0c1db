"""Reads from a Sandbox or its Pod why a container no longer runs. It does no I/O."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

from sandberth.client.milestones import Snapshot
from sandberth.kube.names import PlacedReason, SandboxCondition
from sandberth.kube.resources.podmodel import PodStatus
from sandberth.kube.resources.podstatus import HIDDEN_REJECTION, hides_rejection

_DELETED = "Deleted"
_POD_LOST = "PodLost"


@dataclass(frozen=True, slots=True)
class Ending:
    reason: str
    text: str


def of_deleted_sandbox(last_read: Snapshot) -> Ending:
    lifetime = last_read.manifest.get("spec", {}).get("lifetime") or {}
    may_have_expired = "shutdownTime" in lifetime and lifetime.get("shutdownPolicy") == "Delete"
    return Ending(_DELETED, "it was deleted" + ", by a user or because it had expired" * may_have_expired)


def of_sandbox(sandbox: Snapshot) -> Ending | None:
    finished = sandbox.status.condition(SandboxCondition.FINISHED)
    if sandbox.ending and finished is not None:
        return Ending(finished.reason, sandbox.ending)
    if sandbox.manifest["metadata"].get("deletionTimestamp"):
        return Ending(_DELETED, "it was deleted")
    if sandbox.manifest["spec"].get("suspended"):
        return Ending(PlacedReason.SUSPENDED, "it was suspended")
    return None


def of_pod(pod: Mapping[str, Any] | None, container: str) -> Ending | None:
    """Return the ending that a Pod shows for a container, or None if that seems to run. `pod` is None if it is gone."""
    if pod is None:
        return Ending(_POD_LOST, "its Pod was deleted")
    return of_disruption(pod) or _of_container(pod["status"], container)


def of_disruption(pod: Mapping[str, Any]) -> Ending | None:
    """Return the ending of a Pod that Kubernetes has stopped, or None if nothing shows that."""
    status = pod["status"]
    if status.get("reason"):
        return _ending("its Pod failed", status)
    if hides_rejection(msgspec.convert(status, PodStatus)):
        return Ending(*HIDDEN_REJECTION)
    for condition in status.get("conditions") or ():
        if condition["type"] == "DisruptionTarget" and condition["status"] == "True":
            return _ending("its Pod was evicted", condition)
    return Ending(_POD_LOST, "its Pod was deleted") if pod["metadata"].get("deletionTimestamp") else None


def _of_container(status: Mapping[str, Any], container: str) -> Ending | None:
    statuses = [*(status.get("containerStatuses") or ()), *(status.get("initContainerStatuses") or ())]
    own: Mapping[str, Any] = next((each for each in statuses if each["name"] == container), {})
    state = own.get("state") or {}
    if "running" not in state and (ended := state.get("terminated") or (own.get("lastState") or {}).get("terminated")):
        return _ending(f"its container exited with code {ended['exitCode']}", ended)
    if status.get("phase") == "Pending" and "running" not in state:
        return Ending(_POD_LOST, "its Pod has not started, or was replaced")
    return None


def _ending(what: str, source: Mapping[str, Any]) -> Ending:
    details = ", ".join(filter(None, (source.get("reason"), source.get("message"))))
    return Ending(source.get("reason", ""), f"{what} ({details})" if details else what)
