"""Decides what happens to a Sandbox. Each function returns a value and changes nothing."""

from enum import Enum, auto
from math import inf
from typing import NamedTuple

from sandberth.control.sandboxes import status as statuses
from sandberth.control.sandboxes.work import Work
from sandberth.kube.names import FinishedReason, Phase, PlacedReason, RunAs
from sandberth.kube.resources.pods import UNSEEN_EXITS, PodFacts
from sandberth.kube.resources.sandbox import Sandbox

MAX_FAILED_STARTS = 3
_REJECTED = "Pod was rejected: "  # A Pod's status message has this prefix if the kubelet did not admit the Pod.
# A Pod that a kubelet rejects for one of these reasons would be rejected on every node.
_FAULTS_OF_THE_POD = frozenset({"AppArmor", "SysctlForbidden"})
# A Pod has one of these reasons if its node or the control plane ended it, through no fault of the program.
_LOSSES = frozenset({"Evicted", "NodeLost", "NodeShutdown", "Preempting", "Shutdown", "Terminated"})
_STATUS_DELAY_SECONDS = 0.05
_STATUS_DELAY_PER_CREATE_SECONDS = 0.2
# A Sandbox's first status write is delayed, so that one write can report both its node and its start. The delay has
# this limit, because clients give up on a Sandbox that shows no node.
_MAX_STATUS_DELAY_SECONDS = 10.0


class Finish(NamedTuple):
    """Holds the final status that a Sandbox should get."""

    phase: Phase
    reason: FinishedReason
    message: str


class Retry(NamedTuple):
    """Says why a Sandbox's attempt has ended, so that the Sandbox must be placed again."""

    reason: PlacedReason
    message: str


class Ending(Enum):
    COMPLETED = auto()
    FAILED = auto()  # The Sandbox's program itself failed, so the Sandbox gets no new Pod.
    LOST = auto()  # The Pod was evicted, or its node shut down or restarted.
    NODE_REFUSED = auto()  # The kubelet did not admit the Pod.
    START_FAILED = auto()  # The runtime could not start the program.
    NEVER_RAN = auto()  # The Pod failed before any container ran, but was neither lost nor rejected.


def ending_of(pod: PodFacts) -> Ending:  # noqa: PLR0911 - Each ending has its own return.
    """Return how a terminal Pod ended.

    A Pod that is being deleted counts as lost, because the kubelet marks it terminal before the object is removed.
    """
    if pod.deleting:
        return Ending.LOST
    if pod.phase == "Succeeded":
        # A kubelet derives the phase from exit codes, so a program that exits with 0 on SIGTERM seems to succeed.
        return Ending.LOST if pod.reason in _LOSSES or pod.disruption is not None else Ending.COMPLETED
    if pod.message.startswith(_REJECTED):
        return Ending.NEVER_RAN if pod.reason in _FAULTS_OF_THE_POD else Ending.NODE_REFUSED
    if pod.reason in _LOSSES or pod.disruption is not None or pod.exit_reason in UNSEEN_EXITS:
        return Ending.LOST
    if not pod.ran and pod.start_failure and pod.reason != "DeadlineExceeded":
        return Ending.START_FAILED
    if not pod.ran and pod.exit_code is None and pod.reason != "DeadlineExceeded":
        return Ending.NEVER_RAN
    return Ending.FAILED


def after_terminal_pod(sandbox: Sandbox, pod: PodFacts, failed_starts: int) -> Finish | Retry:
    """Decide what follows a terminal Pod. The program's own exit is final; other endings may lead to a new attempt."""
    ending = ending_of(pod)
    why = statuses.loss_message(pod) if ending is Ending.LOST else statuses.exit_message(pod)
    why = statuses.with_memory_advice(why, sandbox.spec, pod)
    if ending is Ending.COMPLETED:
        return Finish(Phase.SUCCEEDED, FinishedReason.COMPLETED, why)
    if ending is Ending.FAILED:
        return failure(why)
    if ending is Ending.LOST and sandbox.spec.recovery == "Never":
        return failure(f"the Pod was lost on {pod.node_name}, and recovery is Never: {why}")
    if ending is Ending.LOST:
        return Retry(PlacedReason.POD_LOST, f"the Pod was lost on {pod.node_name}: {why}")
    if failed_starts >= MAX_FAILED_STARTS:
        return after_last_failed_start(pod, failed_starts)
    return Retry(PlacedReason.NODES_REFUSED, f"rejected by {pod.node_name}: {why}")


def after_last_failed_start(pod: PodFacts, count: int) -> Finish:
    """Return the final status of a Sandbox that gets no further Pod after `count` have failed before they ran."""
    why = statuses.exit_message(pod)
    return failure(f"{count} Pods failed before they ran; the last on {pod.node_name}: {why}" if count > 1 else why)


def after_missing_pod(sandbox: Sandbox, taken_by: str | None) -> Finish | Retry:
    """Decide whether a Sandbox whose Pod is gone fails or is placed again. `taken_by` is why the Pod went, if known."""
    node, why = sandbox.status.node_name, f": {taken_by}" if taken_by else ""
    if node is None:
        return Retry(PlacedReason.POD_LOST, f"the Pod went before it was recorded{why}")
    if sandbox.spec.recovery == "Never":
        return failure(f"the Pod on {node} is gone, and recovery is Never{why}")
    return Retry(PlacedReason.POD_LOST, f"the Pod on {node} is gone{why}")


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


def failure(message: str) -> Finish:
    return Finish(Phase.FAILED, FinishedReason.FAILED, message)


def seconds_until_shutdown(sandbox: Sandbox, wall_s: float) -> float:
    """Return the time until `shutdownTime`, or infinity if there is none."""
    shutdown = sandbox.spec.lifetime.shutdown_time
    return inf if shutdown is None else shutdown.timestamp() - wall_s


def expects_pod(work: Work) -> bool:
    """Return whether the Sandbox should have a Pod: one was created, and the status does not record its end."""
    return work.status.node_name is not None or work.memory.attempts.last_number > work.stored_attempt


def awaits_binding(work: Work, pod: PodFacts) -> bool:
    """Return whether a Pod is unbound and still wanted, so that the Sandbox is placed as if it had none."""
    return pod.unbound is not None and not work.has_stored_end_of(pod) and not is_outdated(work, pod)


def is_given_up(work: Work, pod: PodFacts) -> bool:
    """Return whether the status says that this Pod's node did not run it, so that the Sandbox needs another."""
    return work.has_stored_end_of(pod) and work.seen.waits_for == PlacedReason.NODES_REFUSED


def has_run_after_all(work: Work, pod: PodFacts) -> bool:
    """Return whether a kubelet's own retry has started a Pod just as it was given up. Its attempt then goes on."""
    is_rejected = pod.message.startswith(_REJECTED)  # A restarted kubelet can reject a Pod that has run.
    return is_given_up(work, pod) and work.number_of(pod) == work.stored_attempt and pod.surely_ran and not is_rejected


def is_suspending(work: Work, pod: PodFacts | None) -> bool:
    """Return whether a suspension is requested or in progress. A Sandbox whose program has exited is not suspended."""
    return has_stored_suspension(work, pod) or (
        bool(work.sandbox.spec.suspended)
        and not (pod is not None and pod.terminal and ending_of(pod) in {Ending.COMPLETED, Ending.FAILED})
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
    is_new = pod.bound and pod.phase == "Pending" and not pod.deleting and not pod.waiting_message
    if not is_new or work.status.node_name is not None or work.stored_attempt >= work.number_of(pod):
        return None
    others = max(0, work.memory.attempts.concurrent_creates - 1)
    delay = _STATUS_DELAY_SECONDS + _STATUS_DELAY_PER_CREATE_SECONDS * others
    return min(delay, _MAX_STATUS_DELAY_SECONDS, work.sandbox.spec.lifetime.start_deadline_seconds)


def is_outdated(work: Work, pod: PodFacts) -> bool:
    """Return whether the Sandbox's spec changed after this Pod was created and before the status recorded the Pod.

    If the Pod has a later generation than the Sandbox, only the cached Sandbox is stale. A change of `lifetime` does
    not outdate the Pod. To recognise such a change, the spec is compared with the hash stored on the Pod, or with the
    hash that this process remembers if it created the Pod.
    """
    return (
        work.status.node_name is None
        # A Pod built from an older spec may be replaced only until the Sandbox's status records the Pod's attempt
        # number.
        and work.stored_attempt < work.number_of(pod)
        and pod.generation is not None
        and pod.generation < work.sandbox.generation
        and work.memory.placing.made_from != (pod.generation, work.sandbox.spec.fingerprint)
        and pod.spec_digest != work.sandbox.spec.digest
    )
