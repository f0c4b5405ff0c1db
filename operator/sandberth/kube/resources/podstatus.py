"""Reads from the statuses of a Pod's containers whether they have run, why they wait, and how they ended."""

from collections.abc import Iterable
from typing import Final

from sandberth.kube import names
from sandberth.kube.resources.podmodel import (
    ContainerStatus,
    PodSpec,
    PodStatus,
    Terminated,
    Waiting,
)
from sandberth.kube.resources.pods import ORDINARY_WAITS, REJECTED

HIDDEN_REJECTION: Final = ("Rejected", f"{REJECTED}its kubelet restarted, and did not admit it again")
# A container waits for one of these reasons after a failure that another node may not have.
_FAILED_WAITS: Final = frozenset(
    {
        *("ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "RegistryUnavailable", "ImageInspectError"),
        *("CreateContainerError", "RunContainerError"),
    }
)


def first_waiting(containers: Iterable[ContainerStatus]) -> Waiting | None:
    """Return the first waiting state with an informative reason, else the first waiting state."""
    waits = [item.state.waiting for item in containers if item.state and item.state.waiting]
    informative = (wait for wait in waits if wait.reason not in ORDINARY_WAITS)
    return next(informative, waits[0] if waits else None)


def first_failed(containers: Iterable[ContainerStatus], spec: PodSpec) -> tuple[str, Terminated | None]:
    """Return the first container that failed. Sidecars come last, because the kubelet kills them when another ends."""
    if sidecars := {each.name for each in spec.init_containers or () if each.restart_policy == "Always"}:
        containers = sorted(containers, key=lambda each: each.name in sidecars)
    for container in containers:
        ended = container.state.terminated if container.state else None
        if ended is not None and ended.exit_code != 0:
            return container.name, ended
    return "", None


def container_exits(containers: Iterable[ContainerStatus]) -> tuple[tuple[str, Terminated], ...]:
    return tuple((item.name, item.state.terminated) for item in containers if item.state and item.state.terminated)


def _last_exit(container: ContainerStatus) -> Terminated | None:
    state = container.state
    last = container.last_state
    if state is not None and (state.running or state.terminated):
        return state.terminated
    return None if last is None else last.terminated


def shows_run(container: ContainerStatus) -> bool:
    """Return whether a container's program may have run. The status does not say how all earlier restarts went."""
    if container.restart_count > 0 or (container.state is not None and container.state.running is not None):
        return True
    ended = _last_exit(container)
    if ended is not None and ended.reason == names.MADE_UP_EXIT:
        return bool(
            ended.container_id or ended.started_at or (container.last_state and container.last_state.terminated)
        )
    return ended is not None and ended.reason not in names.START_ERRORS


def hides_rejection(status: PodStatus) -> bool:
    """Return whether a Pod that seems to have succeeded was in fact rejected and stopped by a restarted kubelet.

    After exit code 0 the kubelet drops the reason. But the rejection has erased the conditions, so that the Pod now
    seems to have been initialized after its program began. Otherwise only a sidecar can cause that order.
    """
    if status.phase != "Succeeded" or status.reason:
        return False
    began = started_at(status.container_statuses or ())
    if began is None or (finished_at(status.init_container_statuses or ()) or "") > began:
        return False
    return any(
        each.type == "Initialized" and (each.last_transition_time or "") > began for each in status.conditions or ()
    )


def start_failure(container: ContainerStatus) -> str:
    if (ended := _last_exit(container)) is not None and ended.reason in names.START_ERRORS:
        return f"{ended.reason}: {ended.message}".rstrip(": ")
    waiting = container.state.waiting if container.state else None
    # In a burst the kubelet postpones pulls with the error "pull QPS exceeded".
    if waiting is not None and waiting.reason in _FAILED_WAITS and "QPS exceeded" not in waiting.message:
        return f"{waiting.reason}: {waiting.message}".rstrip(": ")
    return ""


def started_at(containers: Iterable[ContainerStatus]) -> str | None:
    runs = (item.state.running or item.state.terminated for item in containers if item.state)
    starts = (run.started_at for run in runs if run)
    return min((start for start in starts if start), default=None)


def finished_at(containers: Iterable[ContainerStatus]) -> str | None:
    ends = (item.state.terminated.finished_at for item in containers if item.state and item.state.terminated)
    return max((end for end in ends if end), default=None)
