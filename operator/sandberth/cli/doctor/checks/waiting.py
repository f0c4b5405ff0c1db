"""Finds Sandboxes that stay Pending or Starting, or wait for a dead node, and reports why."""

from collections import defaultdict
from collections.abc import Iterator
from datetime import datetime

from sandberth.cli.common.conditions import condition_of
from sandberth.cli.common.fixes import FIXES
from sandberth.cli.doctor.checks.finding import Finding, error, ok, some, warning
from sandberth.cli.doctor.checks.installation import Installation, Object, Unread, instant
from sandberth.cli.doctor.checks.objects import skipped
from sandberth.cli.doctor.checks.oldpods import held_by_finalizers
from sandberth.cli.doctor.checks.queues import StoredQueues, has_outdated_status, placed_cause
from sandberth.control.telemetry.causes import Cause
from sandberth.core.wording import counted
from sandberth.kube.names import Phase, PlacedReason, ReadyReason
from sandberth.kube.resources.sandbox import LONG_WAIT_SECONDS, WAITS_FOR_POD

LONG_SECONDS = 60
_UNSEEN = "not seen"
_MAX_CAUSES = 5  # For each reason.


def check_waiting(installation: Installation, now: datetime) -> Iterator[Finding]:
    """Report the Sandboxes that have waited for a node for over a minute, grouped by cause, and slow starts."""
    check = "sandboxes"
    sandboxes = installation.sandboxes
    if isinstance(sandboxes, Unread):
        yield skipped(check, sandboxes)
        return
    # The check of old Pods gives the cause for these, which their status does not.
    held = {sandbox["metadata"]["uid"] for sandbox, _ in held_by_finalizers(installation, now)}
    waiting = [each for each in sandboxes if each["metadata"]["uid"] not in held and _needs_node(each)]
    long_waits = [each for each in waiting if _waits_seconds(each, now) > LONG_SECONDS]
    by_reason: dict[str, list[Object]] = defaultdict(list)
    for sandbox in long_waits:
        by_reason[str(condition_of(sandbox, "Placed").get("reason") or _UNSEEN)].append(sandbox)
    queues = StoredQueues(waiting if long_waits else ())
    for reason, found in sorted(by_reason.items()):
        found.sort(key=lambda each: _waits_seconds(each, now), reverse=True)
        if reason == _UNSEEN:
            yield _unseen_error(found)
        else:
            yield from _wait_warnings(reason, found, queues, now)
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


def _unseen_error(sandboxes: list[Object]) -> Finding:
    subject = counted(len(sandboxes), "Sandbox", "Sandboxes")
    first = "{namespace}/{name}".format_map(sandboxes[0]["metadata"])
    fix = "no operator is active: see the findings about it"
    return error("sandboxes", f"{subject} without any status for over a minute, first {first}", fix)


def _wait_warnings(reason: str, sandboxes: list[Object], queues: StoredQueues, now: datetime) -> Iterator[Finding]:
    """Yield one warning for each cause, which quotes the first of a queue. `sandboxes` begin with the longest wait."""
    heads_by_cause: dict[Cause, list[Object]] = defaultdict(list)
    for sandbox in sandboxes:
        head = queues.head_for(sandbox)
        heads_by_cause[placed_cause(head)].append(head)
    causes = sorted(heads_by_cause.values(), key=len, reverse=True)
    for heads in causes[:_MAX_CAUSES]:
        head = heads[0]
        name = head["metadata"]["name"]
        namespace = head["metadata"]["namespace"]
        subject = counted(len(heads), "Sandbox", "Sandboxes")
        message = condition_of(head, "Placed").get("message")
        example = f"such as {namespace}/{name} ({_waits_seconds(head, now):.0f} s): {message}"
        if queues.may_be_outdated(head, now):
            example += "; this may be outdated, as an equal Sandbox in another namespace has since found another cause"
        fix = FIXES.get(reason) or f"sandberth explain sandbox/{name} -n {namespace}"
        yield warning("sandboxes", f"{subject} Pending for over a minute, {reason}; {example}", fix)
    if rest := sum(map(len, causes[_MAX_CAUSES:])):
        subject = counted(rest, "more Sandbox", "more Sandboxes")
        message = f"{subject} Pending for over a minute, {reason}, with other causes"
        yield warning("sandboxes", message, "kubectl get sandboxes --all-namespaces")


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


def _needs_node(sandbox: Object) -> bool:
    """Return whether a Sandbox has no node, although it has neither ended nor been suspended."""
    phase = (sandbox.get("status") or {}).get("phase")
    if phase not in {None, Phase.PENDING} or sandbox["metadata"].get("deletionTimestamp"):
        return False
    is_suspended = isinstance(spec := sandbox.get("spec"), dict) and spec.get("suspended")
    return not is_suspended


def _waits_seconds(sandbox: Object, now: datetime) -> float:
    """Return for how long a Sandbox that needs a node has had none."""
    reason = condition_of(sandbox, "Placed").get("reason")
    if reason == PlacedReason.SUSPENDED and has_outdated_status(sandbox):
        return 0.0  # It has just been resumed, and the condition still dates from its suspension.
    is_between_nodes = reason in {PlacedReason.UNSCHEDULABLE, PlacedReason.NODES_REFUSED}
    return _seconds_waited(sandbox, now, over_all_attempts=is_between_nodes)


def _seconds_waited(sandbox: Object, now: datetime, *, over_all_attempts: bool) -> float:
    # Placed changes with each node that is tried, while Ready stays False.
    condition = condition_of(sandbox, "Ready" if over_all_attempts else "Placed")
    since = instant(condition.get("lastTransitionTime") or sandbox["metadata"]["creationTimestamp"])
    return 0.0 if since is None else (now - since).total_seconds()
