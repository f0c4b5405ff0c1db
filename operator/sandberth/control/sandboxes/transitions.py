"""Says where a Sandbox stands in its life. Each function returns a value and changes nothing."""

from math import inf

from sandberth.control.sandboxes import status as statuses
from sandberth.control.sandboxes.endings import Cause, Ending, Finish, cause_of, may_have_run
from sandberth.control.sandboxes.work import Work
from sandberth.kube.names import FinishedReason, Phase, PlacedReason, RunAs
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.sandbox import Sandbox

_STATUS_DELAY_SECONDS = 0.05
_STATUS_DELAY_PER_CREATE_SECONDS = 0.2
# A Sandbox's first status write is delayed, so that one write can report both its node and its start. The delay has
# this limit, because clients give up on a Sandbox that shows no node.
_MAX_STATUS_DELAY_SECONDS = 10.0


def ending_of_missing(work: Work) -> Ending:
    """Describe the attempt of a Pod that is gone without a terminal status."""
    last, why = work.last_pod, work.memory.pod.taken_by or ""
    if last is not None and is_outdated(work, last):
        return ending_of_outdated(last)
    node = work.status.node_name or (last.node_name if last is not None and may_have_run(last) else None)
    what = "the Pod went before it was recorded" if node is None else f"the Pod on {node} is gone"
    return Ending(Cause.LOST, node is not None, what, why)


def ending_of_outdated(pod: PodFacts) -> Ending:
    return Ending(Cause.WITHDRAWN, pod.ran, "the Sandbox was changed after its Pod had been created")


def after_shutdown_time(sandbox: Sandbox, pod: PodFacts | None) -> Finish:
    """Return the final status of an expired Sandbox. It has succeeded only if its program has started."""
    if sandbox.status.started_at is not None or (pod is not None and pod.started_at and pod.ran):
        return Finish(Phase.SUCCEEDED, FinishedReason.EXPIRED, "the shutdown time has come")
    return Finish(Phase.FAILED, FinishedReason.EXPIRED, statuses.never_started_message(sandbox.status))


def after_start_deadline(sandbox: Sandbox, pod: PodFacts) -> Finish:
    """Return the final status of a Sandbox whose Pod did not run in time."""
    message = f"the Pod did not run within {sandbox.spec.lifetime.start_deadline_seconds} s"
    if not pod.bound:
        message += ": kube-scheduler did not bind it"
    if pod.start_failure and pod.lacks_network:
        message += f": {pod.start_failure}"
    elif pod.waiting_reason:
        message += f": {pod.waiting_reason} {pod.waiting_message}".rstrip()
    return Finish(Phase.FAILED, FinishedReason.START_DEADLINE_EXCEEDED, message)


def seconds_until_shutdown(sandbox: Sandbox, wall_s: float) -> float:
    """Return the time until `shutdownTime`, or infinity if there is none."""
    shutdown = sandbox.spec.lifetime.shutdown_time
    return inf if shutdown is None else shutdown.timestamp() - wall_s


def expects_pod(work: Work) -> bool:
    """Return whether the Sandbox should have a Pod: one was created, and the status does not record its end."""
    is_known = work.status.node_name is not None or work.last_pod is not None
    return is_known or work.memory.attempts.last_number > work.stored_attempt


def awaits_binding(work: Work, pod: PodFacts) -> bool:
    """Return whether a Pod is unbound and still wanted, so that the Sandbox is placed as if it had none."""
    return pod.unbound is not None and not work.has_stored_end_of(pod) and not is_outdated(work, pod)


def is_given_up(work: Work, pod: PodFacts) -> bool:
    """Return whether the status says that this Pod's node did not run it, so that the Sandbox needs another."""
    return work.has_stored_end_of(pod) and work.seen.waits_for == PlacedReason.NODES_REFUSED


def is_suspending(work: Work, pod: PodFacts | None) -> bool:
    """Return whether a suspension is requested or in progress. A Sandbox whose program has exited is not suspended."""
    return has_stored_suspension(work, pod) or (
        bool(work.sandbox.spec.suspended)
        and not (pod is not None and pod.terminal and cause_of(pod) in {Cause.COMPLETED, Cause.OWN_FAULT})
    )


def has_stored_suspension(work: Work, pod: PodFacts | None) -> bool:
    """Return whether the status says Suspended, and no later attempt has a Pod."""
    return work.status.is_suspended and (pod is None or work.number_of(pod) <= work.stored_attempt)


def run_as(work: Work, default: str) -> RunAs:
    """Return whether the Sandbox's next Pod runs as root or as non-root."""
    return RunAs.NON_ROOT if work.memory.placing.root_is_forbidden else RunAs(work.sandbox.spec.run_as or default)


def first_status_delay_seconds(work: Work, pod: PodFacts) -> float | None:
    """Return how long to delay the first status for a new Pod, or None if the Pod is not new.

    The delay lets one write cover placement and start. It grows in a burst, when saving a write matters more.
    """
    is_new = pod.bound and pod.phase == "Pending" and not (pod.deleting or pod.waiting_message or pod.ran)
    if not is_new or work.status.node_name is not None or work.stored_attempt >= work.number_of(pod):
        return None
    others = max(0, work.memory.attempts.concurrent_creates - 1)
    delay = _STATUS_DELAY_SECONDS + _STATUS_DELAY_PER_CREATE_SECONDS * others
    return min(delay, _MAX_STATUS_DELAY_SECONDS, work.sandbox.spec.lifetime.start_deadline_seconds)


def is_outdated(work: Work, pod: PodFacts) -> bool:
    """Return whether the Sandbox's spec changed after this Pod was created and before the status recorded the Pod.

    If the Pod has a later generation than the Sandbox, only the cached Sandbox is stale. A change of `lifetime` does
    not outdate the Pod. To recognise such a change, the spec is compared with the hash stored on the Pod.
    """
    return (
        work.status.node_name is None
        # A Pod built from an older spec may be replaced only until the Sandbox's status records the Pod's attempt
        # number.
        and work.stored_attempt < work.number_of(pod)
        and pod.generation is not None
        and pod.generation < work.sandbox.generation
        and pod.spec_digest != work.sandbox.spec.digest
    )
