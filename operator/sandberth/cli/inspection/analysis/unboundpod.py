"""Explains a Pod of Sandberth that has no node yet: who will bind it, and what an autoscaler has answered."""

from collections.abc import Mapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any

from sandberth.kube import names
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.listing import list_objects
from sandberth.kube.api.paths import path_of

Object = Mapping[str, Any]

# What the Events of autoscalers mean, by source and reason. kube-scheduler also sends FailedScheduling.
_ANSWERS = {
    ("karpenter", "Nominated"): ("NodeComing", "Karpenter is adding a node for it"),
    ("karpenter", "FailedScheduling"): ("NoNodeAdded", "Karpenter adds no node for it"),
    ("cluster-autoscaler", "TriggeredScaleUp"): ("NodeComing", "Cluster Autoscaler is adding a node for it"),
    ("cluster-autoscaler", "NotTriggerScaleUp"): ("NoNodeAdded", "Cluster Autoscaler adds no node for it"),
    # GKE sends this after TriggeredScaleUp, if the quota or the zone's stock is exhausted.
    ("cluster-autoscaler", "FailedScaleUp"): ("NoNodeAdded", "Cluster Autoscaler has failed to add a node for it"),
}
_MANAGED_SOURCES = {"eks-auto-mode/compute": "karpenter"}


@dataclass(frozen=True, slots=True)
class Answer:
    """What autoscalers do for a Pod. `reason` is machine-readable and `message` is for people."""

    reason: str
    message: str


@dataclass(frozen=True, slots=True)
class UnboundPod:
    scheduler_name: str
    autoscaler: Answer
    gates: tuple[str, ...] = ()

    @property
    def waits_for(self) -> str:
        if self.gates:
            return f"waits for its scheduling gates: {', '.join(self.gates)}"
        if self.scheduler_name == names.UNBOUND_SCHEDULER_NAME:
            return "waits for the operator to bind it"
        return "waits for kube-scheduler"


async def explain_unbound(client: Client, pod: Object) -> UnboundPod | None:
    """Return None for a Pod that has a node or no longer needs one. Raises ApiError or Unreachable."""
    if pod["spec"].get("nodeName") or pod["metadata"].get("deletionTimestamp") or pod["status"]["phase"] != "Pending":
        return None
    gates = tuple(gate["name"] for gate in pod["spec"].get("schedulingGates") or ())
    return UnboundPod(pod["spec"]["schedulerName"], await _autoscaler_answer(client, pod), gates)


async def _autoscaler_answer(client: Client, pod: Object) -> Answer:
    conditions = pod["status"].get("conditions") or ()
    if not any(each["type"] == "PodScheduled" and each.get("reason") == "Unschedulable" for each in conditions):
        return Answer("NotAsked", "Autoscalers ignore it, because it is not marked as unschedulable")
    path = path_of("", "v1", "events", namespace=pod["metadata"]["namespace"])
    try:
        events = await list_objects(client, path, {"fieldSelector": f"involvedObject.uid={pod['metadata']['uid']}"})
    except ApiError as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        fix = "the role view in this namespace allows it, and also shows its logs and ConfigMaps"
        return Answer("Forbidden", f"You may not list the Events in which autoscalers answer; {fix}")
    answers = [event for event in events if _kind_of(event) in _ANSWERS]
    if not answers:
        return Answer("NoAnswer", "No autoscaler has answered in an Event; see docs/autoscalers.md if this lasts")
    # Timestamps have whole seconds, and a failure can follow its trigger within one. Lists are sorted by name, and an
    # Event's name ends with the time of its creation, so the last of equals is the newest.
    latest = max(reversed(answers), key=lambda event: event.get("lastTimestamp") or "")
    reason, words = _ANSWERS[_kind_of(latest)]
    # Karpenter names a Node besides the NodeClaim if it counts on one that has already joined the cluster.
    if latest["reason"] == "Nominated" and " node/" in latest.get("message", ""):
        reason = "NodeExists"
        words = "Karpenter expects it to fit on an existing node"
    return Answer(reason, f"{words} (as of {latest.get('lastTimestamp')}): {latest.get('message', '').rstrip('.')}")


def _kind_of(event: Object) -> tuple[str, str]:
    source = (event.get("source") or {}).get("component", "")
    return _MANAGED_SOURCES.get(source, source), event.get("reason", "")
