"""Checks the optional scheduler, and finds Pods that request it but that no scheduler has tried to place."""

import re
from collections.abc import Iterator
from datetime import datetime

from sandberth.cli.doctor.checks.advice import install_advice
from sandberth.cli.doctor.checks.finding import Finding, Severity, error, ok, some
from sandberth.cli.doctor.checks.installation import Installation, Object, Unread, image_version, instant
from sandberth.cli.doctor.checks.objects import skipped
from sandberth.cli.doctor.checks.programs import check_lease, check_replicas
from sandberth.cli.doctor.checks.schedulerceilings import check_scheduler_ceilings
from sandberth.cli.doctor.checks.waiting import LONG_SECONDS
from sandberth.core.wording import counted
from sandberth.kube import names
from sandberth.kube.api.operatorpod import scheduler_inspector_hint
from sandberth.kube.resources.helmrelease import helm_release_of

_CHECK = "scheduler"
# Kubernetes 1.34 is the first version that enables ResourceClaims and Pod-level resource requests by default.
_FIRST_WITH_RESOURCE_CLAIMS = 34
_VERSION = re.compile(r"v?1\.(\d+)\.\d+")


def check_scheduler(installation: Installation, now: datetime) -> Iterator[Finding]:
    """Check the scheduler's replicas, Lease, image and ceilings. Yield nothing if it is absent and no Pod needs it."""
    deployment = installation.scheduler
    lease = installation.scheduler_lease
    where = installation.namespace
    fix = f"kubectl -n {where} logs deployment/{names.SCHEDULER_SERVICE_ACCOUNT} --all-containers"
    leader = check_lease(_CHECK, lease, "scheduler", now, fix)
    if isinstance(deployment, Unread):
        fix = "install manifests/components/scheduler (Helm: scheduler.enabled=true; local: cluster up --scheduler)"
        fix = install_advice(installation, "scheduler.enabled=true", without_helm=fix)
        if not deployment.is_absent:
            yield skipped(_CHECK, deployment)
        # Without a Deployment, a live Lease means that the scheduler runs as a local process. Ignore an expired Lease,
        # because an uninstall may have left it behind.
        elif leader.severity is Severity.OK:
            yield leader
    else:
        yield check_replicas(_CHECK, deployment, fix, "scheduler.replicas=2")
        if isinstance(lease, Unread) and lease.is_forbidden:
            leader = Finding(Severity.SKIPPED, _CHECK, leader.message, scheduler_inspector_hint(where))
        yield leader
        if not isinstance(installation.server, Unread):
            yield from _check_image(deployment, installation.server)
    yield from check_scheduler_ceilings(installation)
    pods = installation.unscheduled_pods
    if isinstance(pods, Unread):
        yield skipped(_CHECK, pods)
    elif ignored := [pod["metadata"] for pod in pods if _is_ignored(pod, now)]:
        which = some([f"{each['namespace']}/{each['name']}" for each in ignored])
        what = f"{counted(len(ignored), 'Pod')} with schedulerName: {names.SCHEDULER_NAME}"
        yield error(_CHECK, f"no scheduler has tried to place {what} for over a minute: {which}", fix)


def _check_image(deployment: Object, server: Object) -> Iterator[Finding]:
    """Check that kube-scheduler has the API server's minor version or the previous one, as Kubernetes requires.

    kube-scheduler 1.33 is also rejected on Kubernetes 1.34, because it ignores resource claims and Pod-level requests.
    """
    containers = deployment["spec"]["template"]["spec"]["containers"]
    image = next((each["image"] for each in containers if each["name"] == "kube-scheduler"), "")
    own = _VERSION.match(image_version(image))
    wanted = _VERSION.match(server.get("gitVersion", ""))
    if own is None or wanted is None:
        yield Finding(Severity.SKIPPED, _CHECK, f"cannot compare the image {image!r} with the API server's version")
        return
    own_minor = int(own[1])
    server_minor = int(wanted[1])
    behind = server_minor - own_minor
    repository = image.partition("@")[0].rpartition(":")[0]
    fix = (
        f"set the image to {repository}:{wanted[0]}: `images` in your overlay, "
        f"or the chart value scheduler.kubeScheduler.tag={wanted[0]}"
    )
    if release := helm_release_of(deployment):
        fix = release.upgrade_command(f"scheduler.kubeScheduler.tag={wanted[0]}")
    if behind < 0:
        yield error(_CHECK, f"kube-scheduler {own[0]} is newer than the API server", fix)
    elif own_minor < _FIRST_WITH_RESOURCE_CLAIMS <= server_minor:
        what = "it ignores resource claims and Pod-level requests"
        yield error(_CHECK, f"kube-scheduler {own[0]} is too old for Kubernetes {wanted[0]}: {what}", fix)
    elif behind > 1:
        yield error(_CHECK, f"kube-scheduler {own[0]} is {behind} minor versions older than the API server", fix)
    else:
        yield ok(_CHECK, f"kube-scheduler {own[0]} suits the API server")


def _is_ignored(pod: Object, now: datetime) -> bool:
    metadata = pod["metadata"]
    conditions = (pod.get("status") or {}).get("conditions") or ()
    # Ignore the reason SchedulingGated, because the API server sets it, not a scheduler. The reason remains even after
    # the last scheduling gate is removed.
    was_tried = any(each["type"] == "PodScheduled" and each.get("reason") != "SchedulingGated" for each in conditions)
    age = (now - (instant(metadata.get("creationTimestamp")) or now)).total_seconds()
    return age > LONG_SECONDS and not (
        was_tried or pod["spec"].get("schedulingGates") or "deletionTimestamp" in metadata
    )
