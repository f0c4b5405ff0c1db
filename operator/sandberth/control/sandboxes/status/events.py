"""Records Events for Sandboxes that have waited long."""

from pydantic import ValidationError

from sandberth.control.cache.cachedsandbox import CachedSandbox
from sandberth.control.cache.cluster import State
from sandberth.control.cache.phases import PhaseCounts
from sandberth.control.telemetry.events import InvolvedObject
from sandberth.kube import names
from sandberth.kube.names import Phase, SandboxCondition
from sandberth.kube.resources.objects import describe
from sandberth.kube.resources.pods import is_in_ordinary_wait
from sandberth.kube.resources.sandbox import LONG_WAIT_SECONDS, WAITS_FOR_POD


def reference_to(seen: CachedSandbox) -> InvolvedObject:
    return InvolvedObject(names.API_VERSION, names.SANDBOX_KIND, seen.namespace, seen.name, seen.uid)


def report_long_waits(state: State, phase_counts: PhaseCounts) -> None:
    """Record Events for Sandboxes that have long waited for one reason. Rate-limited Events are retried."""
    now_s = state.now_s()
    for uid, reason in phase_counts.overdue(LONG_WAIT_SECONDS):
        seen = state.stores.sandboxes.get(uid)
        if seen is None:
            phase_counts.mark_reported(uid, reason)  # The Sandbox is gone, so there is nothing to report.
            continue
        if not state.events.allows(reference_to(seen), reason, now_s):
            continue
        message = _wait_message(state, seen)
        if message is not None:
            phase_counts.mark_reported(uid, reason)
            text = f"has waited for more than {LONG_WAIT_SECONDS:.0f} s: {message}"
            state.events.record(state.metrics, now_s, reference_to(seen), reason, text)


def _wait_message(state: State, seen: CachedSandbox) -> str | None:
    """Return what a Sandbox waits for, or None if its status is about to say that."""
    kind = SandboxCondition.PLACED if seen.phase == Phase.PENDING else SandboxCondition.READY
    try:
        condition = seen.parse().status.condition(kind)
    except ValidationError as error:
        return f"the Sandbox cannot be read: {seen.problem or describe(error)}"
    message = "" if condition is None else condition.message
    if message or seen.phase != Phase.STARTING:
        return message
    pod = state.pod_of(seen.uid)
    is_status_behind = pod is not None and (is_in_ordinary_wait(pod) or pod.phase != "Pending")
    return None if is_status_behind else WAITS_FOR_POD
