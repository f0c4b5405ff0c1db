"""Describes the conditions of a Sandbox in plain words."""

from collections.abc import Mapping

from sandberth.kube.names import FinishedReason, Phase, PlacedReason, ReadyReason, Reason, SandboxCondition
from sandberth.kube.resources.objects import Condition
from sandberth.kube.resources.sandbox import WAITS_FOR_POD

_REASONS: Mapping[str, type[Reason]] = {
    SandboxCondition.PLACED: PlacedReason,
    SandboxCondition.READY: ReadyReason,
    SandboxCondition.FINISHED: FinishedReason,
    SandboxCondition.STALLED: FinishedReason,
}
# With these reasons a Sandbox waits even if a node has room. Each text completes "no node can take it until".
BLOCKED_UNTIL: Mapping[str, str] = {
    PlacedReason.QUOTA_EXCEEDED: "its namespace has enough free quota",
    PlacedReason.REFUSED_BY_POLICY: "the API server accepts the request for its Pod",
    PlacedReason.INVALID_POD: "its Pod is valid",
    PlacedReason.POD_NAME_TAKEN: "the other Pod with its name is gone",
    PlacedReason.CREATE_UNANSWERED: "the API server answers the request for its Pod",
    PlacedReason.GATEWAY_MISSING: "the gateway is installed",
    PlacedReason.INTERNET_NOT_ALLOWED: "its namespace allows the internet",
    PlacedReason.NETWORK_POLICY_MISSING: "its NetworkPolicies are in force",
    PlacedReason.SCHEDULING_GATED: "its Pod's scheduling gates are removed",
}


def in_words(condition: Condition, phase: Phase | None = None) -> str:
    """Return one sentence that explains a condition of a Sandbox in this phase, or "" for an unknown reason."""
    if condition.type == SandboxCondition.PLACED and phase is not None and phase.is_terminal:
        return "it had a node" if condition.status == "True" else "it has ended, so it no longer waits for a node"
    if phase is Phase.STARTING and condition.reason == ReadyReason.STARTING and not condition.message:
        return f"it {WAITS_FOR_POD}"
    return next((each.meaning for each in _REASONS.get(condition.type, ()) if each == condition.reason), "")
