"""Reads from a Sandbox or its Pod why a container no longer runs. It does no I/O."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

from sandberth.client.milestones import Snapshot
from sandberth.kube.names import PlacedReason, SandboxCondition
from sandberth.kube.resources.podmodel import PodStatus
from sandberth.kube.resources.pods import UNSEEN_EXITS
from sandberth.kube.resources.podstatus import HIDDEN_REJECTION, hides_rejection, oom_killed

_DELETED = "Deleted"
_POD_LOST = "PodLost"


@dataclass(frozen=True, slots=True)
class EndReason:
    reason: str
    text: str


# The node makes up an exit code in this case, so the text gives none.
UNSEEN_EXIT = EndReason(_POD_LOST, "its Pod was lost: its program ended unseen, as when its node restarts")


def of_deleted_sandbox(last_read: Snapshot) -> EndReason:
    lifetime = last_read.manifest.get("spec", {}).get("lifetime") or {}
    may_have_expired = "shutdownTime" in lifetime and lifetime.get("shutdownPolicy") == "Delete"
    if may_have_expired:
        return EndReason(_DELETED, "it was deleted, by a user or because it had expired")
    return EndReason(_DELETED, "it was deleted")


def of_sandbox(sandbox: Snapshot) -> EndReason | None:
    finished = sandbox.status.condition(SandboxCondition.FINISHED)
    if sandbox.ending and finished is not None:
        return EndReason(finished.reason, sandbox.ending)
    if sandbox.manifest["metadata"].get("deletionTimestamp"):
        return EndReason(_DELETED, "it was deleted")
    if sandbox.manifest["spec"].get("suspended"):
        return EndReason(PlacedReason.SUSPENDED, "it was suspended")
    return None


def of_pod(pod: Mapping[str, Any] | None, container: str) -> EndReason | None:
    """Return why a Pod's container has ended, or None if it seems to be running. `pod` is None if it is gone."""
    if pod is None:
        return EndReason(_POD_LOST, "its Pod was deleted")
    return of_disruption(pod) or _of_container(pod["status"], container)


def of_disruption(pod: Mapping[str, Any]) -> EndReason | None:
    """Return the ending of a Pod that Kubernetes has stopped, or None if nothing shows that."""
    status = pod["status"]
    # A Pod has its own reason, such as "Evicted", only if Kubernetes has stopped it. A program's exit sets none.
    if status.get("reason"):
        return _ending("its Pod failed", status)
    if hides_rejection(msgspec.convert(status, PodStatus)):
        return EndReason(*HIDDEN_REJECTION)
    for condition in status.get("conditions") or ():
        if condition["type"] == "DisruptionTarget" and condition["status"] == "True":
            return _ending("its Pod was evicted", condition)
    if pod["metadata"].get("deletionTimestamp"):
        return EndReason(_POD_LOST, "its Pod was deleted")
    return None


def was_killed_for_memory(pod: Mapping[str, Any], container: str) -> bool:
    """Return whether a container has ended after a kill for memory, in this run or the one before."""
    status = msgspec.convert(pod["status"], PodStatus)
    return container in oom_killed([*(status.container_statuses or ()), *(status.init_container_statuses or ())])


def _of_container(pod_status: Mapping[str, Any], container: str) -> EndReason | None:
    status = _container_status(pod_status, container)
    state = status.get("state") or {}
    if "running" in state:
        return None
    last_state = status.get("lastState") or {}
    terminated = state.get("terminated") or last_state.get("terminated")
    if terminated and terminated.get("reason") in UNSEEN_EXITS:
        return UNSEEN_EXIT
    if terminated:
        return _ending(f"its container exited with code {terminated['exitCode']}", terminated)
    if pod_status.get("phase") == "Pending":
        return EndReason(_POD_LOST, "its Pod has not started, or was replaced")
    return None


def _container_status(pod_status: Mapping[str, Any], container: str) -> Mapping[str, Any]:
    """Return the status of a container or init container, or an empty one if the Pod reports none."""
    statuses = pod_status.get("containerStatuses") or ()
    init_statuses = pod_status.get("initContainerStatuses") or ()
    return next((status for status in (*statuses, *init_statuses) if status["name"] == container), {})


def _ending(summary: str, source: Mapping[str, Any]) -> EndReason:
    """Build an ending from the `reason` and `message` of a Pod status, a condition or a container state."""
    reason = source.get("reason", "")
    details = ", ".join(part for part in (reason, source.get("message")) if part)
    return EndReason(reason, f"{summary} ({details})" if details else summary)
