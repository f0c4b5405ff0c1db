"""Pairs Sandboxes with their Pods, although the two lists are read at different times."""

from collections.abc import Iterator

from sandberth.cli.doctor.checks.installation import Installation, Object, SandboxPod, Unread, instant
from sandberth.kube import names
from sandberth.kube.resources.pods import TERMINAL_PHASES


def sandbox_pod_of(pod: Object) -> SandboxPod | None:
    """Return what the checks need of a Pod, or None if no Sandbox owns it."""
    metadata = pod["metadata"]
    owners = [each for each in metadata.get("ownerReferences") or () if each["kind"] == names.SANDBOX_KIND]
    if not owners:
        return None
    labels = metadata.get("labels") or {}
    number = labels.get(names.ATTEMPT_LABEL, "").rpartition(".")[2]
    has_ended = pod["status"].get("phase") in TERMINAL_PHASES
    nameservers = (pod["spec"].get("dnsConfig") or {}).get("nameservers") or [""]
    return SandboxPod(
        name=metadata["name"],
        owner_uid=owners[0]["uid"],
        attempt=int(number) if number.isdecimal() else 0,
        is_closed=names.NETWORK_LABEL in labels,
        may_run=bool(pod["spec"].get("nodeName")) and not has_ended,
        grace_seconds=pod["spec"].get("terminationGracePeriodSeconds", 0),
        grace_ends_at=instant(metadata.get("deletionTimestamp")),
        finalizers=tuple(metadata.get("finalizers") or ()),
        gateway=nameservers[0] if labels.get(names.NETWORK_LABEL) == names.Network.HOSTS else "",
    )


def sandboxes_with_pods(installation: Installation) -> Iterator[tuple[Object, SandboxPod]]:
    """Yield each Sandbox with its Pod, unless that Pod is newer than the status that was read."""
    if isinstance(installation.sandboxes, Unread) or isinstance(installation.sandbox_pods, Unread):
        return
    by_uid = {each["metadata"]["uid"]: each for each in installation.sandboxes}
    for pod in installation.sandbox_pods:
        sandbox = by_uid.get(pod.owner_uid)
        if sandbox is not None and pod.attempt <= last_attempt(sandbox):
            yield sandbox, pod


def last_attempt(sandbox: Object) -> int:
    """Return the number of the Sandbox's last placement attempt, or 0 if its status has none."""
    placement = (sandbox.get("status") or {}).get("placement") or {}
    return int(placement.get("attempt") or 0)
