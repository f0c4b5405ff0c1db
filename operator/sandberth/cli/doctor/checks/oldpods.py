"""Finds Pods that should be gone: those of finished or suspended Sandboxes, and those that a finalizer holds."""

from collections.abc import Iterator
from datetime import datetime

from sandberth.cli.common.conditions import condition_of
from sandberth.cli.doctor.checks.finding import Finding, some, warning
from sandberth.cli.doctor.checks.installation import Installation, Object, SandboxPod, Unread, instant
from sandberth.cli.doctor.checks.objects import skipped
from sandberth.cli.doctor.checks.sandboxpods import sandboxes_with_pods
from sandberth.core.wording import counted
from sandberth.kube.names import PlacedReason

_CHECK = "old pods"
_MAX_OVERDUE_SECONDS = 30


def check_old_pods(installation: Installation, now: datetime) -> Iterator[Finding]:
    if isinstance(installation.sandbox_pods, Unread):
        yield skipped(_CHECK, installation.sandbox_pods)
        return
    overdue = _overdue(installation, now)
    running = [(sandbox, pod) for sandbox, pod in overdue if pod.may_run and _stopped_at(sandbox)]
    if running:
        yield _running_warning(running)
    if held := held_by_finalizers(installation, now):
        yield _finalizer_warning(held)


def held_by_finalizers(installation: Installation, now: datetime) -> list[tuple[Object, SandboxPod]]:
    """Return the Sandboxes that cannot get a new Pod, because a finalizer keeps the stopped one."""
    held = []
    for sandbox, pod in _overdue(installation, now):
        is_finished = condition_of(sandbox, "Finished").get("status") == "True"
        if is_finished or sandbox["metadata"].get("deletionTimestamp"):
            continue
        if pod.grace_ends_at and pod.finalizers and not pod.may_run:
            held.append((sandbox, pod))
    return held


def _overdue(installation: Installation, now: datetime) -> list[tuple[Object, SandboxPod]]:
    now = installation.server_time or now
    pairs = sandboxes_with_pods(installation)
    return [(sandbox, pod) for sandbox, pod in pairs if _overdue_seconds(sandbox, pod, now) > _MAX_OVERDUE_SECONDS]


def _overdue_seconds(sandbox: Object, pod: SandboxPod, now: datetime) -> float:
    if pod.grace_ends_at is not None:
        return (now - pod.grace_ends_at).total_seconds()
    stopped_at = _stopped_at(sandbox)
    if stopped_at is None:
        return 0.0
    return (now - stopped_at).total_seconds() - pod.grace_seconds


def _stopped_at(sandbox: Object) -> datetime | None:
    """Return when a Sandbox finished or was suspended, or None if it is meant to run."""
    finished = condition_of(sandbox, "Finished")
    if finished.get("status") == "True":
        return instant(finished.get("lastTransitionTime"))
    placed = condition_of(sandbox, "Placed")
    if placed.get("reason") == PlacedReason.SUSPENDED:
        return instant(placed.get("lastTransitionTime"))
    return None


def _running_warning(found: list[tuple[Object, SandboxPod]]) -> Finding:
    subject = counted(len(found), "finished or suspended Sandbox", "finished or suspended Sandboxes")
    sandbox, pod = found[0]
    namespace = sandbox["metadata"]["namespace"]
    if pod.grace_ends_at is None:
        events = f"kubectl get events -n {namespace} --field-selector reason=FailedDelete"
        fix = f"if the Pod's delete is refused, an Event of the Sandbox says why: {events}"
    else:
        fix = f"the Pod is deleted, so check its node: kubectl describe pod {pod.name} -n {namespace}"
    return warning(_CHECK, f"{subject} whose Pod runs on beyond its grace period: {_names(found)}", fix)


def _finalizer_warning(found: list[tuple[Object, SandboxPod]]) -> Finding:
    subject = counted(len(found), "Sandbox", "Sandboxes")
    metadata = found[0][0]["metadata"]
    explain = f"sandberth explain sandbox/{metadata['name']} -n {metadata['namespace']}"
    return warning(
        _CHECK,
        f"{subject} cannot get a new Pod while a finalizer holds the old one: {_names(found)}",
        f"repair the controller that owns the finalizer, which this names: {explain}",
    )


def _names(found: list[tuple[Object, SandboxPod]]) -> str:
    return some([f"{sandbox['metadata']['namespace']}/{sandbox['metadata']['name']}" for sandbox, _ in found])
