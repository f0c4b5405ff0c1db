"""Builds Sandbox statuses. It does no I/O, and `writer.py` stores them."""

import re
from collections.abc import Mapping
from datetime import datetime
from typing import Any

from sandberth.control.sandboxes.reconcile.work import Stamp
from sandberth.core.placement.fit import Requirements
from sandberth.core.quantity import format_bytes, format_cpu
from sandberth.core.resources import Resources
from sandberth.kube.names import (
    CUT_MARK,
    ENDING_PHASES,
    WAITS_FOR_NODE,
    Phase,
    PlacedReason,
    ReadyReason,
    SandboxCondition,
)
from sandberth.kube.resources.objects import Condition, moment, next_condition
from sandberth.kube.resources.pods import ORDINARY_WAITS, PULL_FAILURES, PodFacts
from sandberth.kube.resources.sandbox import Decision, NominalSize, SandboxStatus

_WAITING_REASONS = {  # Maps the reason why a container waits to the reason of the condition Ready.
    "CrashLoopBackOff": ReadyReason.CRASH_LOOP,
    **dict.fromkeys(PULL_FAILURES, ReadyReason.IMAGE_PULL_FAILED),
}
_MAX_MESSAGE_LENGTH = 1024
_RUNS_ON = re.compile("^runs on ")
_SUSPENDED_MESSAGE = "it is placed once spec.suspended is false and no earlier Pod is left"
_CLAIMING_MESSAGE = "waits for its warm Pod to be handed over"
_WITHOUT_POD: Mapping[str, Any] = {"phase": Phase.PENDING, "node_name": None, "pod_name": None, "pod_ip": None}
SCHEDULER_PREFIX = "kube-scheduler: "
_ORDER: dict[str, int] = {condition: position for position, condition in enumerate(SandboxCondition)}


def with_condition(
    status: SandboxStatus, kind: SandboxCondition, reason: str, message: str, *, is_true: bool, stamp: Stamp
) -> SandboxStatus:
    """Return the status with one condition set; its transition time moves only when its value changes."""
    old = status.condition(kind)
    condition = next_condition(
        old, kind, is_true, reason, stamp.now, message=shortened(message), generation=stamp.generation
    )
    others = [item for item in status.conditions if item.type != kind]
    conditions = sorted([*others, condition], key=lambda item: _position(item, status.phase))
    return status.model_copy(update={"conditions": tuple(conditions)})


def _position(condition: Condition, phase: Phase | None) -> int:
    """Return a condition's sort key.

    kubectl's column Reason shows the first reason that is not "Placed". A Sandbox that ends should show why it does,
    so the reason why it waited moves to the back.
    """
    last = len(_ORDER)
    if condition.type == SandboxCondition.STALLED:
        return last + 1  # Scripts may select the others by position.
    describes_a_wait = condition.type == SandboxCondition.PLACED and condition.reason != PlacedReason.PLACED
    if describes_a_wait and phase in ENDING_PHASES:
        return last
    return _ORDER.get(condition.type, last)


def with_generation(status: SandboxStatus, generation: int) -> SandboxStatus:
    """Return the status with a new observedGeneration. `kubectl wait` ignores conditions of an older generation."""
    update = {"observed_generation": generation}
    conditions = []
    for condition in status.conditions:
        is_ours = condition.type in _ORDER  # Other controllers may add conditions of their own.
        conditions.append(condition.model_copy(update=update) if is_ours else condition)
    return status.model_copy(update={**update, "conditions": tuple(conditions)})


def shortened(message: str) -> str:
    """Return a message that fits into a condition."""
    if len(message) <= _MAX_MESSAGE_LENGTH:
        return message
    return message[: _MAX_MESSAGE_LENGTH - 1] + CUT_MARK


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
        if status.placement is not None and status.placement.cold_attempt:
            record = record.model_copy(update={"cold_attempt": status.placement.cold_attempt})
        update["placement"] = record
    if requirements is not None:
        update["resources"] = nominal_size(requirements.nominal)
    # A resumed Sandbox starts a new wait for a node, so its Placed condition needs a new lastTransitionTime.
    if status.is_suspended:
        update["conditions"] = tuple(each for each in status.conditions if each.type != SandboxCondition.PLACED)
    status = status.model_copy(update=update)
    status = with_condition(status, SandboxCondition.PLACED, reason, message, is_true=False, stamp=stamp)
    # Helm and Flux count an object without the condition Ready as ready.
    if reason == PlacedReason.POD_LOST:
        ready_reason = ReadyReason.POD_LOST
        ready_message = message
    else:
        ready_reason = ReadyReason.STARTING
        ready_message = "waits for a node" if reason in WAITS_FOR_NODE else f"{reason}: {message}"
    return with_condition(status, SandboxCondition.READY, ready_reason, ready_message, is_true=False, stamp=stamp)


def suspended_status(status: SandboxStatus, pod: PodFacts | None, *, attempt: int, stamp: Stamp) -> SandboxStatus:
    """Return the status of a suspended Sandbox. It ends all attempts up to `attempt`."""
    placement = _suspended_placement(status, attempt)
    update = {**_WITHOUT_POD, "observed_generation": stamp.generation, "placement": placement}
    if status.started_at is None and pod is not None and pod.ran:
        update["started_at"] = moment(pod.started_at)
    status = status.model_copy(update=update)
    for kind in (SandboxCondition.PLACED, SandboxCondition.READY):
        status = with_condition(status, kind, PlacedReason.SUSPENDED, _SUSPENDED_MESSAGE, is_true=False, stamp=stamp)
    return status


def _suspended_placement(status: SandboxStatus, attempt: int) -> Decision | None:
    placement = Decision(attempt=attempt) if attempt > status.attempt else status.placement
    if placement is None:
        return None
    if status.pod_name:
        placement = placement.model_copy(update={"suspended_pod": status.pod_name})
    if status.placement is not None and status.placement.evictions:
        placement = placement.model_copy(update={"evictions": 0})
    return placement


def terminating_status(status: SandboxStatus, stamp: Stamp) -> SandboxStatus:
    status = status.model_copy(update={"phase": Phase.TERMINATING})
    message = "the Sandbox is being deleted, and its Pod with it"
    return with_condition(status, SandboxCondition.READY, ReadyReason.POD_LOST, message, is_true=False, stamp=stamp)


def pod_status(
    status: SandboxStatus,
    pod: PodFacts,
    *,
    attempt: int,
    stamp: Stamp,
    node_ready: bool,
    removal_reason: str | None,
    placed_message: str,
    record: Decision | None,
    wait_message: str = "",
) -> SandboxStatus:
    """Return the status of a Sandbox whose Pod lives: Starting, Running or Terminating.

    `wait_message` goes into the condition Ready, unless the Pod or its node shows a problem.
    """
    phase = _phase_of(pod)
    placement = _placement_of(status, pod, attempt, record)
    started_at = _start_time(status, pod, attempt, stamp.now)
    if pod.ran and started_at is None:
        placement = placement.model_copy(update={"ran": True})
    # The Pod's IP address is left out while the Sandbox is Starting, which saves one status write.
    pod_ip = None if phase is Phase.STARTING else pod.pod_ip
    # kube-scheduler may bind the Pod to a different node from the one that the status names.
    has_moved = status.node_name not in {None, pod.node_name}
    status = status.model_copy(
        update={
            "phase": phase,
            "node_name": pod.node_name or None,
            "pod_name": pod.name,
            "pod_ip": pod_ip or None,
            "observed_generation": stamp.generation,
            "started_at": started_at,
            "finished_at": None,
            "restarts": pod.restarts,
            "resources": nominal_size(pod.nominal),
            "placement": placement,
        }
    )
    status = _with_placed(status, pod.node_name, placed_message, has_moved=has_moved, stamp=stamp)
    reason, message = _readiness(pod, node_ready=node_ready, removal_reason=removal_reason)
    message = message or wait_message
    is_ready = reason is ReadyReason.POD_READY
    return with_condition(status, SandboxCondition.READY, reason, message, is_true=is_ready, stamp=stamp)


def claiming_status(
    status: SandboxStatus, pod: PodFacts, record: Decision, message: str, stamp: Stamp
) -> SandboxStatus:
    """Return the status that names a warm Pod. It is not Ready, because the Sandbox may never get that Pod."""
    status = pod_status(
        status,
        pod,
        attempt=record.attempt,
        stamp=stamp,
        node_ready=True,
        removal_reason=None,
        placed_message=message,
        record=record,
    )
    status = status.model_copy(update={"started_at": stamp.now})
    kind = SandboxCondition.READY
    return with_condition(status, kind, ReadyReason.STARTING, _CLAIMING_MESSAGE, is_true=False, stamp=stamp)


def _phase_of(pod: PodFacts) -> Phase:
    if pod.deleting:
        return Phase.TERMINATING
    return Phase.RUNNING if pod.phase in {"Running", "Unknown"} else Phase.STARTING


def _start_time(status: SandboxStatus, pod: PodFacts, attempt: int, now: datetime) -> datetime | None:
    is_same_attempt = status.placement is not None and status.placement.attempt == attempt
    if is_same_attempt and status.started_at is not None:
        return status.started_at  # A container's restart does not change when the Sandbox started.
    if pod.main_ran and pod.started_at is None:
        return now  # After a reboot the Pod no longer shows its start, and later leaders must know of it.
    if pod.ran and _phase_of(pod) is not Phase.STARTING:
        return moment(pod.started_at)
    return None


def _with_placed(status: SandboxStatus, node: str, message: str, *, has_moved: bool, stamp: Stamp) -> SandboxStatus:
    """Set the condition Placed to True, unless it already is for this node and generation."""
    placed = status.condition(SandboxCondition.PLACED)
    old_message = ""
    if placed is not None and placed.status == "True" and not has_moved:
        if placed.observed_generation == stamp.generation:
            return status
        old_message = placed.message  # Only the generation is behind.
    message = message or old_message or f"runs on {node}"
    return with_condition(status, SandboxCondition.PLACED, PlacedReason.PLACED, message, is_true=True, stamp=stamp)


def _placement_of(status: SandboxStatus, pod: PodFacts, attempt: int, record: Decision | None) -> Decision:
    placement = record or status.placement
    node = pod.node_name or None
    if placement is not None and placement.attempt == attempt and placement.node == node:
        return placement
    # This process did not create the Pod, so it does not know how the node was chosen.
    return Decision(attempt=attempt, node=node)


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
    status = with_condition(status, SandboxCondition.FINISHED, reason, message, is_true=True, stamp=stamp)
    if phase is Phase.FAILED:
        # Helm and Flux use kstatus, which recognizes a failure only by this condition.
        status = with_condition(status, SandboxCondition.STALLED, reason, message, is_true=True, stamp=stamp)
    return with_condition(status, SandboxCondition.READY, ReadyReason.FINISHED, message, is_true=False, stamp=stamp)


def _with_final_placed(status: SandboxStatus, stamp: Stamp) -> SandboxStatus:
    """Reword the condition Placed for a Sandbox that has ended, and so neither runs nor waits for a node."""
    kind = SandboxCondition.PLACED
    placed = status.condition(kind)
    if placed is None:
        return status
    if placed.status == "True":
        message = _RUNS_ON.sub("placed on ", placed.message)
        return with_condition(status, kind, placed.reason, message, is_true=True, stamp=stamp)
    if status.node_name:  # The Sandbox got a node, but ended before its Placed condition was set to True.
        message = f"placed on {status.node_name}"
        return with_condition(status, kind, PlacedReason.PLACED, message, is_true=True, stamp=stamp)
    message = f"it ended without a node; its last state was {_past_state(placed)}"
    return with_condition(status, kind, placed.reason, message, is_true=False, stamp=stamp)


def _past_state(condition: Condition) -> str:
    """Return a condition's reason and message. The message of Suspended is left out, because it promises a restart."""
    message = "" if condition.reason == PlacedReason.SUSPENDED else condition.message
    return f"{condition.reason}: {message}".rstrip(": ")


def _readiness(pod: PodFacts, *, node_ready: bool, removal_reason: str | None) -> tuple[ReadyReason, str]:
    """Return the reason and the message of the condition Ready."""
    if not pod.bound and not pod.deleting:
        # Without a message here, a normal start saves one status write.
        message = f"{SCHEDULER_PREFIX}{pod.unschedulable}" if pod.unschedulable else ""
        return ReadyReason.STARTING, message
    if not node_ready:
        return ReadyReason.NODE_UNREACHABLE, f"node {pod.node_name} is not ready; the Pod counts as alive"
    if pod.deleting:
        why = f": {removal_reason}" if removal_reason else ""
        return ReadyReason.POD_LOST, f"the Pod is being deleted{why}"
    if pod.ready and pod.phase == "Running":
        return ReadyReason.POD_READY, ""
    return _why_containers_are_not_ready(pod)


def _why_containers_are_not_ready(pod: PodFacts) -> tuple[ReadyReason, str]:
    if pod.waiting_reason not in ORDINARY_WAITS:
        reason = _WAITING_REASONS.get(pod.waiting_reason, ReadyReason.STARTING)
        return reason, f"{pod.waiting_reason}: {pod.waiting_message}".rstrip(": ")
    if pod.ended:
        return ReadyReason.CONTAINER_ENDED, pod.ended
    if pod.start_failure:
        return ReadyReason.STARTING, pod.start_failure
    if pod.phase == "Running":
        return ReadyReason.STARTING, "the program runs and is not ready yet"
    return ReadyReason.STARTING, ""


def never_started_message(status: SandboxStatus) -> str:
    """Return the message for a Sandbox that expired before it started, including what it was waiting for."""
    message = "the shutdown time came before the program started"
    unmet = next((each for each in status.conditions if each.status == "False"), None)
    if unmet is None:
        return message
    return f"{message}; {_past_state(unmet)}"
