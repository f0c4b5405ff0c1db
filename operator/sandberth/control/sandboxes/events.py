"""Records Events for Sandboxes that have waited long."""

from pydantic import ValidationError

from sandberth.control.cache.cachedsandbox import CachedSandbox
from sandberth.control.cache.cluster import State
from sandberth.control.cache.phases import PhaseCounts
from sandberth.control.telemetry.events import InvolvedObject
from sandberth.kube import names
from sandberth.kube.names import SandboxCondition

REPORT_AFTER_SECONDS = 30.0  # Shorter waits are normal.


def reference_to(seen: CachedSandbox) -> InvolvedObject:
    return InvolvedObject(names.API_VERSION, names.SANDBOX_KIND, seen.namespace, seen.name, seen.uid)


def report_long_waits(state: State, phase_counts: PhaseCounts) -> None:
    """Record Events for Sandboxes that have long waited for one reason. Rate-limited Events are retried."""
    now_s = state.now_s()
    for uid, reason in phase_counts.overdue(REPORT_AFTER_SECONDS):
        seen = state.stores.sandboxes.get(uid)
        if seen is None:
            phase_counts.mark_reported(uid, reason)  # The Sandbox is gone, so there is nothing to report.
        elif state.events.allows(reference_to(seen), reason, now_s):
            phase_counts.mark_reported(uid, reason)
            state.events.record(state.metrics, now_s, reference_to(seen), reason, _wait_message(seen))


def _wait_message(seen: CachedSandbox) -> str:
    try:
        placed = seen.parse().status.condition(SandboxCondition.PLACED)
    except ValidationError:
        placed = None
    message = "" if placed is None else placed.message
    return f"has waited for more than {REPORT_AFTER_SECONDS:.0f} s: {message}"
