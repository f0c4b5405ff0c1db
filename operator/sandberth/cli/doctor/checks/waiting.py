"""Finds Sandboxes that stay Pending or Starting, or wait for a dead node, and reports why."""

from collections import defaultdict
from collections.abc import Iterator
from datetime import datetime

from sandberth.cli.common.fixes import FIXES
from sandberth.cli.doctor.checks.finding import Finding, error, ok, some, warning
from sandberth.cli.doctor.checks.installation import Installation, Object, Unread, condition_of, instant
from sandberth.cli.doctor.checks.objects import skipped
from sandberth.cli.doctor.checks.oldpods import held_by_finalizers
from sandberth.core.wording import counted
from sandberth.kube.names import Phase, PlacedReason, ReadyReason
from sandberth.kube.resources.sandbox import LONG_WAIT_SECONDS, WAITS_FOR_POD

LONG_SECONDS = 60
_UNSEEN = "not seen"


def check_waiting(installation: Installation, now: datetime) -> Iterator[Finding]:
    """Report the Sandboxes that have waited for a node for over a minute, grouped by reason, and slow starts."""
    check = "sandboxes"
    sandboxes = installation.sandboxes
    if isinstance(sandboxes, Unread):
        yield skipped(check, sandboxes)
        return
    by_reason: dict[str, list[tuple[float, Object]]] = defaultdict(list)
    held = {sandbox["metadata"]["uid"] for sandbox, _ in held_by_finalizers(installation, now)}
    for sandbox in sandboxes:
        if sandbox["metadata"]["uid"] in held:
            continue  # The check of old Pods gives the cause, which the status does not.
        seconds = _waits_seconds(sandbox, now)
        if seconds > LONG_SECONDS:
            by_reason[str(condition_of(sandbox, "Placed").get("reason") or _UNSEEN)].append((seconds, sandbox))
    for reason, found in sorted(by_reason.items()):
        seconds, sandbox = max(found, key=lambda each: each[0])
        name = sandbox["metadata"]["name"]
        namespace = sandbox["metadata"]["namespace"]
        subject = counted(len(found), "Sandbox", "Sandboxes")
        if reason == _UNSEEN:
            fix = "no operator is active: see the findings about it"
            yield error(check, f"{subject} without any status for over a minute, first {namespace}/{name}", fix)
            continue
        message = condition_of(sandbox, "Placed").get("message")
        longest = f"the longest {namespace}/{name} ({seconds:.0f} s): {message}"
        fix = FIXES.get(reason) or f"sandberth explain sandbox/{name} -n {namespace}"
        yield warning(check, f"{subject} Pending for over a minute, {reason}; {longest}", fix)
    slow_starts = [each for each in sandboxes if _starting_seconds(each, now) > LONG_WAIT_SECONDS]
    if slow_starts:
        yield _slow_start_warning(slow_starts, now)
    if not by_reason and not slow_starts and not held:
        yield ok(check, f"none of {counted(len(sandboxes), 'Sandbox', 'Sandboxes')} has waited for over a minute")


def check_stranded(installation: Installation) -> Iterator[Finding]:
    """Report the Sandboxes on nodes that are not ready. Only an admin can tell whether their programs still run."""
    sandboxes = () if isinstance(installation.sandboxes, Unread) else installation.sandboxes
    found = [each for each in sandboxes if condition_of(each, "Ready").get("reason") == ReadyReason.NODE_UNREACHABLE]
    if found:
        nodes = sorted({str(each["status"].get("nodeName")) for each in found})
        yield warning(
            "sandboxes",
            f"{counted(len(found), 'Sandbox', 'Sandboxes')} on a node that is not ready: {some(nodes)}",
            "repair the node, or make sure that it is off and then: "
            f"kubectl taint node {nodes[0]} node.kubernetes.io/out-of-service=nodeshutdown:NoExecute",
        )


def _slow_start_warning(sandboxes: list[Object], now: datetime) -> Finding:
    sandbox = max(sandboxes, key=lambda each: _starting_seconds(each, now))
    name = sandbox["metadata"]["name"]
    namespace = sandbox["metadata"]["namespace"]
    subject = counted(len(sandboxes), "Sandbox", "Sandboxes")
    message = condition_of(sandbox, "Ready").get("message") or WAITS_FOR_POD
    longest = f"the longest {namespace}/{name} ({_starting_seconds(sandbox, now):.0f} s): {message}"
    fix = f"sandberth explain sandbox/{name} -n {namespace}"
    return warning("sandboxes", f"{subject} still Starting after {LONG_WAIT_SECONDS:.0f} s; {longest}", fix)


def _starting_seconds(sandbox: Object, now: datetime) -> float:
    """Return for how long a Starting Sandbox has waited, 0 in any other phase."""
    phase = (sandbox.get("status") or {}).get("phase")
    if phase != Phase.STARTING or sandbox["metadata"].get("deletionTimestamp"):
        return 0.0
    has_obstacle = bool(condition_of(sandbox, "Ready").get("message"))
    return _seconds_waited(sandbox, now, over_all_attempts=has_obstacle)


def _waits_seconds(sandbox: Object, now: datetime) -> float:
    """Return for how long a Sandbox has had no node, 0 if it has one, has ended or is suspended."""
    phase = (sandbox.get("status") or {}).get("phase")
    if phase not in {None, Phase.PENDING} or sandbox["metadata"].get("deletionTimestamp"):
        return 0.0
    if isinstance(spec := sandbox.get("spec"), dict) and spec.get("suspended"):
        return 0.0
    reason = condition_of(sandbox, "Placed").get("reason")
    if reason == PlacedReason.SUSPENDED and _has_outdated_status(sandbox):
        return 0.0  # It has just been resumed, and the condition still dates from its suspension.
    is_between_nodes = reason in {PlacedReason.UNSCHEDULABLE, PlacedReason.NODES_REFUSED}
    return _seconds_waited(sandbox, now, over_all_attempts=is_between_nodes)


def _has_outdated_status(sandbox: Object) -> bool:
    return bool(sandbox["status"].get("observedGeneration") != sandbox["metadata"].get("generation"))


def _seconds_waited(sandbox: Object, now: datetime, *, over_all_attempts: bool) -> float:
    # Placed changes with each node that is tried, while Ready stays False.
    condition = condition_of(sandbox, "Ready" if over_all_attempts else "Placed")
    since = instant(condition.get("lastTransitionTime") or sandbox["metadata"]["creationTimestamp"])
    return 0.0 if since is None else (now - since).total_seconds()
