"""Logs one line for each Sandbox that ends. It is the only record once the Sandbox is deleted."""

import logging

from sandberth.control.sandboxes.reconcile.work import Work
from sandberth.control.telemetry.logfilter import NEVER_SUPPRESS
from sandberth.kube.names import FinishedReason
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.sandbox import SandboxStatus

LOG = logging.getLogger(__name__)


def log_end(work: Work, final: SandboxStatus, reason: FinishedReason, pod: PodFacts | None) -> None:
    """Log a final status without its message, which can quote what the program has written."""
    if reason is FinishedReason.EXPIRED:
        log_shutdown(work, "ended")
        return
    if final.exit_code is None:
        result = f"no exit code ({_why_no_exit_code(reason, pod)})"
    else:
        result = f"exit code {final.exit_code}"
    if final.oom_killed:
        result += ", after a kill for memory"
    sandbox = work.sandbox
    LOG.info("Sandbox %s/%s: %s with %s.", sandbox.namespace, sandbox.name, final.phase, result, extra=NEVER_SUPPRESS)


def _why_no_exit_code(reason: FinishedReason, pod: PodFacts | None) -> str:
    if reason is not FinishedReason.FAILED:
        return reason
    if pod is None:
        return "its Pod is gone"
    if pod_reason := pod.reason or pod.disruption:
        return pod_reason
    return "its Pod was lost or has failed" if pod.main_ran else "its program did not start"


def log_shutdown(work: Work, action: str) -> None:
    """Log both times, because a clock that is ahead would otherwise end Sandboxes without a trace."""
    sandbox = work.sandbox
    text = "Sandbox %s/%s: %s at its shutdown time, %s; the operator's clock says %s."
    shutdown_time = sandbox.spec.lifetime.shutdown_time
    LOG.info(text, sandbox.namespace, sandbox.name, action, shutdown_time, work.now, extra=NEVER_SUPPRESS)
