"""What the cache keeps of a Sandbox: its JSON, and the few fields that are read without parsing it."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any

import msgspec

from sandberth.kube.names import GATEWAY_QUESTION_ANNOTATION, Phase, PlacedReason, ReadyReason, SandboxCondition
from sandberth.kube.resources.sandbox import Sandbox

NEW = "New"  # Phase counts use this name for a Sandbox that has no status yet.
OTHER = "Other"  # The metrics use this name if a Pending Sandbox's Placed condition has an unknown reason.
_MAX_DEPTH = 250  # The limit on nesting in a Sandbox, because pydantic cannot serialize much deeper values.
_SURROGATE = re.compile(r"[\ud800-\udfff]")
# Maps each phase name to one string object, which all cached Sandboxes share to save memory.
_PHASES = {phase.value: phase.value for phase in Phase}
_REASONS = {reason.value: reason.value for reason in PlacedReason}
_FINAL_PHASES = frozenset({Phase.SUCCEEDED, Phase.FAILED})
_SPEC_KEPT_WHEN_FINISHED = ("image", "resources", "lifetime", "recovery", "suspended")


@dataclass(frozen=True, slots=True)
class CachedSandbox:
    """One version of one Sandbox, kept as compact JSON: ten thousand of them fit into a small process."""

    uid: str
    namespace: str
    name: str
    resource_version: int
    content: bytes
    problem: str = ""  # Why the Sandbox's spec or status could not be cached as JSON, or "" if both were cached.
    phase: str = NEW
    # Why a Pending Sandbox waits: the reason of its Placed condition, or "" if it is suspended.
    waiting_reason: str = ""
    # Why a Sandbox that should run does not, in any phase, or "". If that lasts, it is the reason of an Event.
    not_running_reason: str = ""
    # False if the Sandbox's status could not be encoded as JSON. The cached `content` then has an empty status.
    has_whole_status: bool = True
    claimed_pod_uid: str = ""  # The UID of the warm Pod that a Running Sandbox names in its status.
    is_suspended: bool = False  # According to its status, which follows `spec.suspended` once the operator has acted.

    @property
    def is_finished(self) -> bool:
        return self.phase in _FINAL_PHASES

    def parse(self) -> Sandbox:
        """Parse the cached JSON into a Sandbox. Raises ValidationError if only an older CRD schema accepted it."""
        return Sandbox.from_object(msgspec.json.decode(self.content))


def cached_sandbox(body: Mapping[str, Any]) -> CachedSandbox:
    """Return the cache entry for a Sandbox: everything but the managed fields."""
    metadata = {key: value for key, value in body["metadata"].items() if key != "managedFields"}
    spec = body.get("spec") or {}
    status = body.get("status") or {}
    uncacheable = []
    if not _are_cacheable([spec]):
        uncacheable.append("spec")
    if not _are_cacheable([status]):
        uncacheable.append("status")
    problem = ""
    if uncacheable:
        parts = " and ".join(uncacheable)
        problem = f"{parts}: nested too deeply, or a number too large: nothing that a Pod can hold"
    has_whole_status = "status" not in uncacheable
    kept = {
        "metadata": metadata,
        "spec": {} if problem else spec,  # With an empty spec, an unreadable Sandbox is never given a node.
        "status": status if has_whole_status else {},
    }
    encoded = msgspec.json.encode(kept)
    # Copying saves memory in the cache, because the JSON encoder returns an oversized buffer.
    content = bytes(memoryview(encoded))
    phase = _phase_of(status)
    is_suspended = isinstance(spec, dict) and spec.get("suspended")
    should_run = not is_suspended and not metadata.get("deletionTimestamp")
    return CachedSandbox(
        uid=metadata["uid"],
        namespace=metadata["namespace"],
        name=metadata["name"],
        resource_version=int(metadata["resourceVersion"]),
        content=content,
        problem=problem,
        phase=phase,
        waiting_reason=_waiting_reason(status) if phase == Phase.PENDING else "",
        not_running_reason=_not_running_reason(status, phase) if should_run else "",
        has_whole_status=has_whole_status,
        claimed_pod_uid=_claimed_pod_uid(status) if phase == Phase.RUNNING else "",
        is_suspended=phase == Phase.PENDING and _placed_reason(status) == PlacedReason.SUSPENDED,
    )


def trimmed_if_finished(body: Mapping[str, Any]) -> Mapping[str, Any]:
    """Drop what a finished Sandbox's cleanup does not need. Without a TTL it stays for ever, and it may be large."""
    if _phase_of(body.get("status")) not in _FINAL_PHASES:
        return body
    metadata = {key: value for key, value in body["metadata"].items() if key not in {"annotations", "labels"}}
    if question := (body["metadata"].get("annotations") or {}).get(GATEWAY_QUESTION_ANNOTATION):
        metadata["annotations"] = {GATEWAY_QUESTION_ANNOTATION: question}  # It is answered even after the end.
    whole_spec = body.get("spec") or {}
    spec = {key: whole_spec[key] for key in _SPEC_KEPT_WHEN_FINISHED if key in whole_spec}
    match whole_spec:
        case {"podTemplate": {"spec": {"containers": list(containers)}}}:
            # Their names tell them from an injected sidecar, which may still run.
            named = [{"name": container.get("name")} for container in containers if isinstance(container, dict)]
            spec["podTemplate"] = {"spec": {"containers": named}}
    return {"metadata": metadata, "spec": spec, "status": body["status"]}


def _claimed_pod_uid(status: Mapping[str, Any]) -> str:
    placement = status.get("placement")
    if not isinstance(placement, dict):
        return ""
    return str(placement.get("podUID") or "")


def _phase_of(status: object) -> str:
    """Return a Sandbox's phase, or "New" if it is missing or unknown."""
    if not isinstance(status, dict):
        return NEW
    return _PHASES.get(str(status.get("phase")), NEW)


def _waiting_reason(status: Mapping[str, Any]) -> str:
    """Return why a Pending Sandbox waits: "" if it is suspended or gives no reason, "Other" for an unknown one."""
    reason = _placed_reason(status)
    return "" if reason == PlacedReason.SUSPENDED else reason


def _not_running_reason(status: Mapping[str, Any], phase: str) -> str:
    if phase == Phase.PENDING:
        return _placed_reason(status)
    if phase in {Phase.STARTING, Phase.TERMINATING}:
        return phase  # The reason of Ready may change with each of the kubelet's retries, which would restart the wait.
    if phase == Phase.RUNNING and _reason_of(status, SandboxCondition.READY) == ReadyReason.CRASH_LOOP:
        return ReadyReason.CRASH_LOOP.value
    return ""


def _placed_reason(status: Mapping[str, Any]) -> str:
    reason = _reason_of(status, SandboxCondition.PLACED)
    return "" if reason is None else _REASONS.get(reason, OTHER)


def placed_message_of(cached: CachedSandbox) -> str:
    """Return the message of a Sandbox's condition Placed, even if the rest of it cannot be parsed."""
    placed = _condition_of(msgspec.json.decode(cached.content)["status"], SandboxCondition.PLACED)
    return "" if placed is None else str(placed.get("message", ""))


def _reason_of(status: Mapping[str, Any], kind: SandboxCondition) -> str | None:
    condition = _condition_of(status, kind)
    return None if condition is None else str(condition.get("reason"))


def _condition_of(status: Mapping[str, Any], kind: SandboxCondition) -> Mapping[str, Any] | None:
    conditions = status.get("conditions")
    if not isinstance(conditions, list):
        return None
    for condition in conditions:
        if isinstance(condition, dict) and condition.get("type") == kind:
            return condition
    return None


def running_seconds(cached: CachedSandbox, wall_s: float) -> float | None:
    """Return how long a Sandbox has run: None without a start time, 0 if clock skew makes it negative."""
    try:
        body = msgspec.json.decode(cached.content)
        started_at = datetime.fromisoformat(body["status"]["startedAt"])
    except KeyError, TypeError, ValueError:
        return None
    return max(0.0, wall_s - started_at.timestamp())


def _are_cacheable(values: Iterable[object], depth: int = 0) -> bool:
    """Return whether JSON values have only valid Unicode and 64-bit integers, and are not nested too deeply.

    It takes many values at once, so that only a dict or a list costs a recursive call.
    """
    for value in values:
        if isinstance(value, str):
            if not value.isascii() and _SURROGATE.search(value):
                return False
        elif isinstance(value, (dict, list)):
            children = [*value.keys(), *value.values()] if isinstance(value, dict) else value
            if depth >= _MAX_DEPTH or not _are_cacheable(children, depth + 1):
                return False
        elif isinstance(value, int) and not -(2**63) <= value < 2**64:
            return False
    return True
