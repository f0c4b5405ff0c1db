"""Builds Sandbox statuses, and the smallest patch between two of them."""

import re
from collections.abc import Mapping
from datetime import datetime
from typing import Any, NamedTuple

from sandberth.core.placement.fit import Requirements
from sandberth.core.quantity import format_bytes, format_cpu
from sandberth.core.resources import Resources
from sandberth.kube.names import ENDING_PHASES, Phase, PlacedReason, ReadyReason, SandboxCondition
from sandberth.kube.resources.objects import Condition, moment, next_condition
from sandberth.kube.resources.pods import ORDINARY_WAITS, PodFacts
from sandberth.kube.resources.sandbox import Decision, NominalSize, SandboxStatus

_WAITING_REASONS = {  # Maps the reason why a container waits to the reason of the condition Ready.
    "CrashLoopBackOff": ReadyReason.CRASH_LOOP,
    **dict.fromkeys(
        ("ErrImagePull", "ImagePullBackOff", "InvalidImageName", "ErrImageNeverPull", "RegistryUnavailable"),
        ReadyReason.IMAGE_PULL_FAILED,
    ),
}
_MAX_MESSAGE_LENGTH = 1024
_RUNS_ON = re.compile("^runs on ")
_SUSPENDED = "it is placed once spec.suspended is false and no earlier Pod is left"
_WITHOUT_POD: Mapping[str, Any] = {"phase": Phase.PENDING, "node_name": None, "pod_name": None, "pod_ip": None}
SCHEDULER_SAYS = "kube-scheduler: "
_ORDER: dict[str, int] = {condition: position for position, condition in enumerate(SandboxCondition)}


class Stamp(NamedTuple):
    """Says which generation of the spec a status describes, and when it was built."""

    generation: int
    now: datetime


def with_condition(
    status: SandboxStatus, kind: SandboxCondition, value: bool, reason: str, message: str, *, stamp: Stamp
) -> SandboxStatus:
    """Return the status with one condition set; its transition time moves only when its value changes."""
    old = status.condition(kind)
    condition = next_condition(
        old, kind, value, reason, stamp.now, message=shortened(message), generation=stamp.generation
    )
    others = [item for item in status.conditions if item.type != kind]
    conditions = sorted([*others, condition], key=lambda item: _position(item, status.phase))
    return status.model_copy(update={"conditions": tuple(conditions)})


def _position(condition: Condition, phase: Phase | None) -> int:
    """Return a condition's sort key. kubectl's column Reason shows the first reason that is not "Placed"."""
    if phase in ENDING_PHASES and condition.type == SandboxCondition.PLACED and condition.reason != PlacedReason.PLACED:
        return len(_ORDER)
    return _ORDER.get(condition.type, len(_ORDER))


def with_generation(status: SandboxStatus, generation: int) -> SandboxStatus:
    """Return the status with a new observedGeneration. `kubectl wait` ignores conditions of an older generation."""
    update = {"observed_generation": generation}
    conditions = tuple(item.model_copy(update=update) if item.type in _ORDER else item for item in status.conditions)
    return status.model_copy(update={**update, "conditions": conditions})


def shortened(message: str) -> str:
    """Return a message that fits into a condition."""
    return message if len(message) <= _MAX_MESSAGE_LENGTH else message[: _MAX_MESSAGE_LENGTH - 1] + "…"


def nominal_size(nominal: Resources) -> NominalSize:
    """Format a size for the printer columns."""
    return NominalSize(cpu=format_cpu(nominal.cpu_millicores), memory=format_bytes(nominal.memory_bytes))


# --- states ---


def waiting_status(
    status: SandboxStatus,
    reason: str,
    message: str,
    *,
    stamp: Stamp,
    record: Decision | None = None,
    requirements: Requirements | None = None,
) -> SandboxStatus:
    """Return the status of a Sandbox without a node: Pending, with the reason."""
    update = {**_WITHOUT_POD, "observed_generation": stamp.generation}
    if record is not None:
        cold = status.placement.cold_attempt if status.placement is not None else None
        update["placement"] = record.model_copy(update={"cold_attempt": cold}) if cold else record
    if requirements is not None:
        update["resources"] = nominal_size(requirements.nominal)
    # A resumed Sandbox starts a new wait for a node, so its Placed condition needs a new lastTransitionTime.
    if status.is_suspended:
        update["conditions"] = tuple(each for each in status.conditions if each.type != SandboxCondition.PLACED)
    status = status.model_copy(update=update)
    status = with_condition(status, SandboxCondition.PLACED, False, reason, message, stamp=stamp)
    if status.condition(SandboxCondition.READY) is not None:
        lost = reason == PlacedReason.POD_LOST
        why = ReadyReason.POD_LOST if lost else ReadyReason.STARTING
        text = message if lost else "waits for a node"
        status = with_condition(status, SandboxCondition.READY, False, why, text, stamp=stamp)
    return status


def suspended_status(status: SandboxStatus, pod: PodFacts | None, *, attempt: int, stamp: Stamp) -> SandboxStatus:
    """Return the status of a suspended Sandbox. It ends all attempts up to `attempt`."""
    placement = status.placement
    if attempt > (0 if placement is None else placement.attempt):
        placement = Decision(attempt=attempt)
    if placement is not None and status.pod_name:
        placement = placement.model_copy(update={"suspended_pod": status.pod_name})
    if placement is not None and status.placement is not None and status.placement.evictions:
        placement = placement.model_copy(update={"evictions": 0})
    update = {**_WITHOUT_POD, "observed_generation": stamp.generation, "placement": placement}
    if status.started_at is None and pod is not None and pod.ran:
        update["started_at"] = moment(pod.started_at)
    status = status.model_copy(update=update)
    for kind in (SandboxCondition.PLACED, SandboxCondition.READY):
        status = with_condition(status, kind, False, PlacedReason.SUSPENDED, _SUSPENDED, stamp=stamp)
    return status


def terminating_status(status: SandboxStatus, stamp: Stamp) -> SandboxStatus:
    status = status.model_copy(update={"phase": Phase.TERMINATING})
    reason = ReadyReason.POD_LOST
    message = "the Sandbox is being deleted, and its Pod with it"
    return with_condition(status, SandboxCondition.READY, False, reason, message, stamp=stamp)


def pod_status(
    status: SandboxStatus,
    pod: PodFacts,
    *,
    attempt: int,
    stamp: Stamp,
    node_ready: bool,
    taken_by: str | None,
    placed_message: str,
    record: Decision | None,
) -> SandboxStatus:
    """Return the status of a Sandbox whose Pod lives: Starting, Running or Terminating."""
    phase = Phase.RUNNING if pod.phase in {"Running", "Unknown"} else Phase.STARTING
    if pod.deleting:
        phase = Phase.TERMINATING
    placement = _placement_of(status, pod, attempt, record)
    old_node = status.node_name
    started_at = moment(pod.started_at) if phase is not Phase.STARTING and pod.ran else None
    if pod.main_ran and pod.started_at is None:
        started_at = stamp.now  # After a reboot the Pod no longer shows its start, and later leaders must know of it.
    if status.started_at is not None and status.placement is not None and status.placement.attempt == attempt:
        started_at = status.started_at  # A container's restart does not change when the Sandbox started.
    if pod.ran and started_at is None:
        placement = placement.model_copy(update={"ran": True})
    status = status.model_copy(
        update={
            "phase": phase,
            "node_name": pod.node_name or None,
            "pod_name": pod.name,
            # The Pod's IP address is left out while the Sandbox is Starting, which saves one status write.
            "pod_ip": pod.pod_ip or None if phase is not Phase.STARTING else None,
            "observed_generation": stamp.generation,
            "started_at": started_at,
            "finished_at": None,
            "restarts": pod.restarts,
            "resources": nominal_size(pod.nominal),
            "placement": placement,
        }
    )
    placed = status.condition(SandboxCondition.PLACED)
    # kube-scheduler may bind the Pod to a different node from the one that the status names.
    moved = old_node not in {None, pod.node_name}
    if placed is None or placed.status != "True" or placed.observed_generation != stamp.generation or moved:
        is_placed = placed is not None and placed.status == "True" and not moved
        message = placed_message or (placed.message if placed is not None and is_placed else "")
        message = message or f"runs on {pod.node_name}"
        status = with_condition(status, SandboxCondition.PLACED, True, PlacedReason.PLACED, message, stamp=stamp)
    value, reason, message = _readiness(pod, node_ready=node_ready, taken_by=taken_by)
    return with_condition(status, SandboxCondition.READY, value, reason, message, stamp=stamp)


def _placement_of(status: SandboxStatus, pod: PodFacts, attempt: int, record: Decision | None) -> Decision:
    placement = record or status.placement
    if placement is not None and placement.attempt == attempt and placement.node == (pod.node_name or None):
        return placement
    # This process did not create the Pod, so it does not know how the node was chosen.
    return Decision(attempt=attempt, node=pod.node_name or None)


def finished_status(
    status: SandboxStatus,
    phase: Phase,
    reason: str,
    message: str,
    *,
    stamp: Stamp,
    pod: PodFacts | None = None,
    attempt: int = 0,
    record: Decision | None = None,
) -> SandboxStatus:
    """Return the final status: Succeeded or Failed, with the reason. The placement is kept.

    `attempt` and `record` describe the Pod, if there is one.
    """
    update: dict[str, Any] = {"phase": phase, "observed_generation": stamp.generation, "finished_at": stamp.now}
    if pod is not None:
        update |= {
            "node_name": pod.node_name or None,
            "pod_name": pod.name,
            "restarts": pod.restarts,
            "finished_at": moment(pod.finished_at) or stamp.now,
            "placement": _placement_of(status, pod, attempt, record),
        }
        # A claimed warm Pod started before its Sandbox did, so the Pod's start time is not the Sandbox's.
        if pod.started_at and pod.ran and pod.claimed is None:
            update["started_at"] = moment(pod.started_at)
        if pod.pod_ip:
            update["pod_ip"] = pod.pod_ip
    status = _with_final_placed(status.model_copy(update=update), stamp)
    status = with_condition(status, SandboxCondition.FINISHED, True, reason, message, stamp=stamp)
    return with_condition(status, SandboxCondition.READY, False, ReadyReason.FINISHED, message, stamp=stamp)


def _with_final_placed(status: SandboxStatus, stamp: Stamp) -> SandboxStatus:
    """Reword the condition Placed for a Sandbox that has ended, and so neither runs nor waits for a node."""
    kind = SandboxCondition.PLACED
    placed = status.condition(kind)
    if placed is None:
        return status
    if placed.status == "True":
        return with_condition(
            status, kind, True, placed.reason, _RUNS_ON.sub("placed on ", placed.message), stamp=stamp
        )
    if status.node_name:  # The Sandbox got a node, but ended before its Placed condition was set to True.
        return with_condition(status, kind, True, PlacedReason.PLACED, f"placed on {status.node_name}", stamp=stamp)
    message = f"it ended without a node; its last state was {_past_state(placed)}"
    return with_condition(status, kind, False, placed.reason, message, stamp=stamp)


def _past_state(condition: Condition) -> str:
    """Return a condition's reason and message. The message of Suspended is left out, because it promises a restart."""
    message = "" if condition.reason == PlacedReason.SUSPENDED else condition.message
    return f"{condition.reason}: {message}".rstrip(": ")


def _readiness(pod: PodFacts, *, node_ready: bool, taken_by: str | None) -> tuple[bool, ReadyReason, str]:
    # An unbound Pod's message stays empty until the Pod is unschedulable. A normal start thus saves one status write.
    if not pod.bound and not pod.deleting:
        return False, ReadyReason.STARTING, SCHEDULER_SAYS + pod.unschedulable if pod.unschedulable else ""
    if not node_ready:
        return False, ReadyReason.NODE_UNREACHABLE, f"node {pod.node_name} is not ready; the Pod counts as alive"
    if pod.deleting:
        why = f": {taken_by}" if taken_by else ""
        return False, ReadyReason.POD_LOST, f"the Pod is being deleted{why}"
    if pod.ready and pod.phase == "Running":
        return True, ReadyReason.POD_READY, ""
    reason, message = _why_containers_are_not_ready(pod)
    return False, reason, message


def _why_containers_are_not_ready(pod: PodFacts) -> tuple[ReadyReason, str]:
    if pod.waiting_reason not in ORDINARY_WAITS:
        reason = _WAITING_REASONS.get(pod.waiting_reason, ReadyReason.STARTING)
        return reason, f"{pod.waiting_reason}: {pod.waiting_message}".rstrip(": ")
    if pod.start_failure and not pod.ended:
        return ReadyReason.STARTING, pod.start_failure
    if pod.ended:
        return ReadyReason.CONTAINER_ENDED, pod.ended
    return ReadyReason.STARTING, "the program runs and is not ready yet" if pod.phase == "Running" else ""


def never_started_message(status: SandboxStatus) -> str:
    """Return the message for a Sandbox that expired before it started, including what it was waiting for."""
    waits = [_past_state(each) for each in status.conditions if each.status == "False"]
    return "; ".join(["the shutdown time came before the program started", *waits[:1]])


# --- patches ---


def merge_patch(old: Mapping[str, Any], new: Mapping[str, Any]) -> dict[str, Any]:
    """Return the JSON merge patch (RFC 7386) from one object to another; empty if they are equal."""
    patch: dict[str, Any] = {key: None for key in old if key not in new}
    for key, value in new.items():
        before = old.get(key)
        if isinstance(before, Mapping) and isinstance(value, Mapping):
            inner = merge_patch(before, value)
            if inner:
                patch[key] = inner
        elif key not in old or before != value:
            patch[key] = value
    return patch


def patched(old: object, patch: Mapping[str, Any]) -> dict[str, Any]:
    """Apply a JSON merge patch. Fields that it does not name are kept."""
    new = dict(old) if isinstance(old, Mapping) else {}
    for key, value in patch.items():
        if value is None:
            new.pop(key, None)
        else:
            new[key] = patched(new.get(key), value) if isinstance(value, Mapping) else value
    return new
