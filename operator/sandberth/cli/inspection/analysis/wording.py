"""Describes the conditions of a Sandbox in plain words."""

from collections.abc import Mapping

from sandberth.kube.names import FinishedReason, Phase, PlacedReason, ReadyReason, SandboxCondition
from sandberth.kube.resources.objects import Condition

_PLACED: Mapping[str, str] = {
    PlacedReason.PLACED: "it has a node",
    PlacedReason.NO_ELIGIBLE_NODE: "no node can take it; it is retried after any change that could help",
    PlacedReason.QUOTA_EXCEEDED: "a ResourceQuota of the namespace is used up; it is retried when quota is available",
    PlacedReason.REFUSED_BY_POLICY: "the API server rejects its Pod; it is retried with backoff",
    PlacedReason.INVALID_POD: "its Pod would not be valid: the spec must be corrected",
    PlacedReason.INTERNET_NOT_ALLOWED: "it waits until an administrator enables the network Internet in its namespace",
    PlacedReason.NETWORK_POLICY_MISSING: "it waits for the NetworkPolicies that close it, even if a node has room",
    PlacedReason.POD_NAME_TAKEN: "an unrelated Pod has its name; it waits until that Pod is gone",
    PlacedReason.NODES_REFUSED: "the nodes that were tried rejected it or could not start it; others are tried at once",
    PlacedReason.UNSCHEDULABLE: "kube-scheduler could not bind it to the nodes that were tried; others are tried",
    PlacedReason.POD_LOST: "its Pod is gone; a new one is created",
    PlacedReason.CREATE_UNANSWERED: "the API server has not responded to the Pod create; the same request is repeated",
    PlacedReason.SUSPENDED: "it needs no node until it is resumed",
}
_READY: Mapping[str, str] = {
    ReadyReason.POD_READY: "it can be used",
    ReadyReason.STARTING: "it does not run yet, or is not ready yet",
    ReadyReason.IMAGE_PULL_FAILED: "its image cannot be pulled; the kubelet tries again",
    ReadyReason.CRASH_LOOP: "a container keeps exiting",
    ReadyReason.CONTAINER_ENDED: "a container has exited; others are still running",
    ReadyReason.POD_LOST: "its Pod is gone or being deleted",
    ReadyReason.NODE_UNREACHABLE: "its node is not ready; it may still run there, so it stays; see sandberth doctor",
    ReadyReason.SUSPENDED: "it was suspended; sandberth resume starts it again",
    ReadyReason.FINISHED: "it has ended",
}
_FINISHED: Mapping[str, str] = {
    FinishedReason.COMPLETED: "its program exited successfully",
    FinishedReason.FAILED: "it failed",
    FinishedReason.EXPIRED: "its shutdown time was reached",
    FinishedReason.START_DEADLINE_EXCEEDED: "it did not run before its start deadline",
}
_BY_KIND: Mapping[str, Mapping[str, str]] = {
    SandboxCondition.PLACED: _PLACED,
    SandboxCondition.READY: _READY,
    SandboxCondition.FINISHED: _FINISHED,
}


def in_words(condition: Condition, phase: Phase | None = None) -> str:
    """Return one sentence that explains a condition of a Sandbox in this phase, or "" for an unknown reason."""
    if condition.type == SandboxCondition.PLACED and phase is not None and phase.is_terminal:
        return "it had a node" if condition.status == "True" else "it has ended, so it no longer waits for a node"
    return _BY_KIND.get(condition.type, {}).get(condition.reason, "")
