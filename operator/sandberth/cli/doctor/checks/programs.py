"""Checks that the operator and the reporters are running, and that the operator holds its Lease."""

from collections.abc import Iterator
from datetime import datetime

from sandberth import __version__
from sandberth.cli.doctor.checks.advice import install_advice
from sandberth.cli.doctor.checks.finding import Finding, error, ok, warning
from sandberth.cli.doctor.checks.installation import Installation, Object, Unread, image_of, image_version, instant
from sandberth.cli.doctor.checks.objects import skipped
from sandberth.core.wording import counted
from sandberth.kube import names
from sandberth.kube.api.operatorpod import setting_of
from sandberth.kube.resources.helmrelease import helm_release_of

_STALE_LEASES = 2  # A Lease counts as expired only after this many lease durations, to allow for clock skew.
_MAX_CLOCK_AHEAD_SECONDS = 30


def check_operator(installation: Installation, now: datetime) -> Iterator[Finding]:
    check = "operator"
    operator = installation.operator
    where = installation.namespace
    logs = f"kubectl -n {where} logs deployment/{names.OPERATOR_SERVICE_ACCOUNT}"
    if isinstance(operator, Unread):
        if not operator.is_absent:
            yield skipped(check, operator)
        elif isinstance(installation.lease, Unread):
            missing = f"there is neither a Deployment nor a Lease {names.OPERATOR_SERVICE_ACCOUNT} in {where}"
            fix = f"{install_advice(installation)}; use --namespace if it is installed elsewhere"
            yield _check_process(check, installation, f"{missing}: cannot determine whether an operator runs", fix)
            return
    else:
        replicas = 1 if _is_without_election(operator) else 2
        yield check_replicas(check, operator, f"kubectl -n {where} get pods; {logs}", f"operator.replicas={replicas}")
        yield from _version(check, operator)
        if _is_without_election(operator):
            yield from _sole_leader(operator)
            return
    yield check_lease("leader", installation.lease, "operator", now, f"{logs}; its /readyz says why")


def check_clock(installation: Installation) -> Iterator[Finding]:
    """Warn if the leader has renewed its Lease at a time that is still in the API server's future."""
    if isinstance(installation.lease, Unread) or installation.server_time is None:
        return
    spec = installation.lease.get("spec") or {}
    holder = spec.get("holderIdentity")
    renewed = instant(spec.get("renewTime"))
    if not holder or renewed is None:
        return
    ahead_seconds = (renewed - installation.server_time).total_seconds()
    if ahead_seconds > _MAX_CLOCK_AHEAD_SECONDS:
        yield warning(
            "clock",
            f"the clock of the leader {holder} is {ahead_seconds:.0f} s ahead of the API server's, "
            "so Sandboxes expire early, even those that a client keeps alive",
            "synchronize the clocks of its node and of the control plane, for example with NTP",
        )


def _check_process(program: str, installation: Installation, missing: str, fix: str) -> Finding:
    """Check a program that has no workload. That is normal only on a local cluster, where it is a process."""
    if not installation.local_pids:
        return warning(program, missing, fix)
    if program in installation.local_pids:
        return ok(program, f"it runs as process {installation.local_pids[program]} of the local cluster")
    start = "start it with sandberth cluster up, and --name unless the cluster is the default one"
    return warning(program, f"the local cluster runs no {program}", start)


def check_replicas(check: str, workload: Object, fix: str, *chart_values: str) -> Finding:
    """Check a Deployment. `chart_values` scale it up from zero, if Helm has installed it."""
    wanted = int(workload["spec"].get("replicas") or 0)
    ready = int((workload.get("status") or {}).get("readyReplicas") or 0)
    image = image_of(workload)
    if wanted == 0:
        release = helm_release_of(workload)
        scale_up = "kubectl scale it up again" if release is None else release.upgrade_command(*chart_values)
        return error(check, f"it is scaled to 0 replicas ({image})", scale_up)
    if ready == 0:
        return error(check, f"0 of {counted(wanted, 'replica')} ready ({image})", fix)
    if ready < wanted:
        return warning(check, f"{ready} of {counted(wanted, 'replica')} ready ({image})", fix)
    return ok(check, f"{ready} of {counted(wanted, 'replica')} ready ({image})")


def _version(check: str, workload: Object) -> Iterator[Finding]:
    version = image_version(image_of(workload)).removeprefix("v")
    if version[:1].isdigit() and version != __version__:
        yield warning(
            check,
            f"the image has version {version}, this command is {__version__}",
            "use the command of the version that is installed, or upgrade (docs/upgrade.md)",
        )


def _is_without_election(operator: Object) -> bool:
    pod_spec = operator["spec"]["template"]["spec"]
    return setting_of(pod_spec, "--lease-duration", "SANDBERTH_LEASE_DURATION") in {"0", "0s"}


def _sole_leader(operator: Object) -> Iterator[Finding]:
    replicas = int(operator["spec"].get("replicas") or 0)
    if replicas > 1:
        message = f"{replicas} replicas without an election (--lease-duration 0): each of them places Sandboxes"
        yield error("leader", message, "scale it to 1 replica, or remove the option")
    elif replicas:
        yield ok("leader", "the one replica leads, there is no election (--lease-duration 0)")


def check_lease(check: str, lease: Object | Unread, program: str, now: datetime, fix: str) -> Finding:
    if isinstance(lease, Unread):
        return error(check, f"there is no Lease: no {program} leads", fix) if lease.is_absent else skipped(check, lease)
    spec = lease.get("spec") or {}
    holder = spec.get("holderIdentity")
    renewed = instant(spec.get("renewTime"))
    if not holder or renewed is None:
        return error(check, f"nobody holds the Lease: no {program} leads", fix)
    age = (now - renewed).total_seconds()
    if age > _STALE_LEASES * float(spec.get("leaseDurationSeconds") or 15):
        return error(check, f"{holder} has not renewed its Lease for {age:.0f} s, by the clock of this machine", fix)
    return ok(check, f"{holder} leads, its Lease was renewed {max(0.0, age):.0f} s ago")


def check_reporters(installation: Installation) -> Iterator[Finding]:
    """Check the DaemonSet of the reporter, or the Deployment of the api reporter; a local cluster has neither."""
    where = installation.namespace
    daemons = installation.reporter
    api = installation.api_reporter
    if isinstance(daemons, Unread) and isinstance(api, Unread):
        if daemons.is_absent and api.is_absent:
            fix = install_advice(installation)
            yield _check_process("reporter", installation, f"there is no reporter in {where}", fix)
        else:
            yield skipped("reporter", daemons if daemons.is_forbidden else api)
        return
    if not isinstance(daemons, Unread):
        status = daemons.get("status") or {}
        wanted = int(status.get("desiredNumberScheduled") or 0)
        ready = int(status.get("numberReady") or 0)
        message = f"the DaemonSet is ready on {ready} of {counted(wanted, 'node')} ({image_of(daemons)})"
        fix = f"kubectl -n {where} get pods -l app.kubernetes.io/name=sandberth-reporter -o wide; docs/reporter.md"
        yield ok("reporter", message) if ready >= wanted else warning("reporter", message, fix)
        yield from _version("reporter", daemons)
    if not isinstance(api, Unread):
        fix = f"kubectl -n {where} logs deployment/{names.API_REPORTER_SERVICE_ACCOUNT}; docs/reporter.md"
        yield check_replicas("api reporter", api, fix)
        yield from _version("api reporter", api)
