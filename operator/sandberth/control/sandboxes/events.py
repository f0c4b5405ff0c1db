"""Events about Sandboxes: long waits, lost Pods, and rejections by nodes."""

import logging

from pydantic import ValidationError

from sandberth.control.cache.cluster import State
from sandberth.control.cache.phases import PhaseCounts
from sandberth.control.cache.streams import CachedSandbox
from sandberth.control.telemetry.events import About
from sandberth.kube import names
from sandberth.kube.names import PlacedReason, SandboxCondition

LOG = logging.getLogger(__name__)
REPORT_AFTER_SECONDS = 30.0  # shorter waits are normal


def of_sandbox(seen: CachedSandbox) -> About:
    """Return the object reference for Events about a Sandbox."""
    return About(names.API_VERSION, names.SANDBOX_KIND, seen.namespace, seen.name, seen.uid)


def report_attempt_ended(state: State, seen: CachedSandbox, reason: PlacedReason, message: str) -> None:
    """Record an Event that a Pod was lost or rejected by its node."""
    text = f"{message}; it is placed again"
    state.events.record(state.metrics, state.now_s(), of_sandbox(seen), reason.value, text)


def report_long_waits(state: State, phase_counts: PhaseCounts) -> None:
    """Record Events for Sandboxes that have long waited for one reason. Rate-limited ones follow later."""
    now_s = state.now_s()
    for uid, reason in phase_counts.overdue(REPORT_AFTER_SECONDS):
        seen = state.streams.sandboxes.get(uid)
        if seen is not None and not state.events.allows(of_sandbox(seen), reason, now_s):
            continue
        phase_counts.mark_reported(uid, reason)
        if seen is not None:
            state.events.record(state.metrics, now_s, of_sandbox(seen), reason, _why(seen))


def _why(seen: CachedSandbox) -> str:
    """Return the Event message for a wait, from the condition Placed."""
    try:
        placed = seen.parse().status.condition(SandboxCondition.PLACED)
    except ValidationError:
        placed = None
    message = "" if placed is None else placed.message
    return f"has waited for more than {REPORT_AFTER_SECONDS:.0f} s: {message}"
