"""Says where a Sandbox's attempt stands. It does no I/O, and `steps.py` says what is done about it.

An attempt is one try to give a Sandbox a Pod. The Pod carries the attempt's number, and the Sandbox's status stores the
last number that it knows. The status *closes* an attempt by keeping that number and naming no node. Only then may the
next attempt begin, so every leader can tell a Sandbox that is new from one that has lost its Pod.
"""

from enum import Enum, auto
from typing import NamedTuple

from msgspec.structs import replace

from sandberth.control.sandboxes.reconcile.history import with_history, with_runs, with_sidecars_ignored
from sandberth.control.scheduling.attempt import Attempts
from sandberth.kube.names import Phase, PlacedReason, SandboxCondition
from sandberth.kube.podbuilding.building import init_container_names
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.sandbox import Sandbox, SandboxStatus

# A Pod's attempt number above this limit is treated as forged, unless the Sandbox has really had that many attempts.
_MAX_ATTEMPTS = 1_000_000
_GIVEN_UP_UNSTARTED = (PlacedReason.NODES_REFUSED, PlacedReason.UNSCHEDULABLE)


class Stage(Enum):
    UNPLACED = auto()  # There is no Pod yet, or an unbound one that waits for the operator.
    UNANSWERED = auto()  # A request got no response, so there may be a Pod that nobody has seen.
    BINDING = auto()  # The binding of an unbound Pod got no response.
    CLAIMING = auto()  # The status names a warm Pod, which is yet to be handed over.
    LIVE = auto()  # The Pod starts, runs or is being deleted, or it waits for kube-scheduler.
    OUTDATED = auto()  # The Sandbox was edited after its Pod had been created, and before its status knew that Pod.
    ENDED = auto()  # The Pod has ended, and the status does not say so yet. The Pod may be gone by now.
    MISSING = auto()  # The Pod is gone, and no end was seen.
    GIVEN_UP = auto()  # The attempt is closed because its Pod did not start. That Pod is still there.
    CLOSED = auto()  # The attempt is closed, and its ended Pod is still there.
    SUSPENDED = auto()  # A suspension has closed the attempt. From now on, the end of its Pod is ignored.


class Attempt(NamedTuple):
    stage: Stage
    pod: PodFacts | None = None  # Corrected by all that was ever seen of it, and without injected sidecars.
    pod_exists: bool = False
    is_behind_status: bool = False  # The status is newer than this Pod, so the cache may have missed its deletion.

    @property
    def existing_pod(self) -> PodFacts | None:
        return self.pod if self.pod_exists else None


def observe(sandbox: Sandbox, cached: PodFacts | None, history: PodFacts | None, attempts: Attempts) -> Attempt:
    """Return the attempt, given the Sandbox's Pod in the cache and what `history.py` remembers of its last one."""
    status = sandbox.status
    if cached is not None:
        pod = _corrected(sandbox, with_history(cached, history), attempts)
        stage = _stage_with_pod(sandbox, pod, attempts)
        return Attempt(stage, pod, pod_exists=True, is_behind_status=_is_behind(status, pod))
    last = None
    if history is not None and _belongs_to_this_attempt(sandbox, history):
        last = _corrected(sandbox, history, attempts)
    return Attempt(_stage_without_pod(sandbox, last, attempts), last)


def _stage_with_pod(sandbox: Sandbox, pod: PodFacts, attempts: Attempts) -> Stage:  # noqa: PLR0911 - One for each stage.
    status = sandbox.status
    if _is_closed(sandbox, pod):
        if status.is_suspended:
            return Stage.SUSPENDED
        if pod.terminal:
            return Stage.CLOSED
        if not pod.bound or _waiting_reason(status) == PlacedReason.NODES_REFUSED:
            return Stage.GIVEN_UP
        return Stage.LIVE  # kube-scheduler has bound it at the last moment, which reopens the attempt.
    if _predates_the_spec(sandbox, pod):
        return Stage.OUTDATED
    if pod.terminal:
        return Stage.ENDED
    if pod.unbound is None:  # It has a node, or kube-scheduler is to give it one.
        return Stage.LIVE
    return Stage.UNPLACED if attempts.open_request is None else Stage.BINDING


def _stage_without_pod(sandbox: Sandbox, last: PodFacts | None, attempts: Attempts) -> Stage:  # noqa: PLR0911 - One for each stage.
    status = sandbox.status
    if attempts.open_request is not None and _may_create_again(sandbox, last):
        return Stage.UNANSWERED
    if last is not None and _predates_the_spec(sandbox, last):
        return Stage.OUTDATED
    if last is not None and last.terminal:
        return Stage.ENDED
    if _claimed_uid(status):
        return Stage.CLAIMING
    has_unrecorded_attempt = attempts.last_number > status.attempt  # This process made a Pod that the status lacks.
    had_a_pod = last is not None or status.node_name is not None or has_unrecorded_attempt
    if had_a_pod:
        return Stage.MISSING
    if status.is_suspended:
        return Stage.SUSPENDED
    return Stage.UNPLACED


def attempt_number(status: SandboxStatus, pod: PodFacts) -> int:
    """Return the n of a Pod's attempt ID `<uid>.<n>`; 1 if the label was tampered with.

    The number is limited so that the number of the following attempt still fits into the status.
    """
    text = (pod.attempt_id or "").rpartition(".")[2]
    is_number = text.isascii() and text.isdecimal() and len(text) < 10
    if not is_number:
        return 1
    number = int(text)
    max_number = max(_MAX_ATTEMPTS, status.attempt + 1)
    return number if 1 <= number <= max_number else 1


def _corrected(sandbox: Sandbox, pod: PodFacts, attempts: Attempts) -> PodFacts:
    status = sandbox.status
    if status.node_name is not None and status.placement is not None and status.attempt == attempt_number(status, pod):
        # An earlier leader may have seen a run that the Pod no longer shows. It has not recorded which init container
        # that was, so a Sandbox that must not run twice assumes one of its own.
        is_in_doubt = attempts.inherited_run == status.attempt and sandbox.spec.recovery == "Never"
        own_init_ran = is_in_doubt and bool(init_container_names(sandbox.spec))
        main_ran = status.started_at is not None
        pod = with_runs(pod, ran=bool(status.placement.ran), main_ran=main_ran, own_init_ran=own_init_ran)
    if pod.failed_before_own_containers:
        return replace(pod, ran=False)
    return with_sidecars_ignored(pod, sandbox.spec)


def _is_closed(sandbox: Sandbox, pod: PodFacts) -> bool:
    """Return whether the status has closed this Pod's attempt."""
    status = sandbox.status
    number = attempt_number(status, pod)
    if status.node_name is not None or number > status.attempt:
        return False
    if pod.failed_before_own_containers:
        return True
    # A kubelet can start a Pod just as it is given up, and its attempt then goes on. An init container does not count
    # if the Sandbox may repeat it.
    has_started = pod.ran if sandbox.spec.recovery == "Never" else pod.main_ran
    started_after_all = has_started and number == status.attempt and _waiting_reason(status) in _GIVEN_UP_UNSTARTED
    return not started_after_all


def _belongs_to_this_attempt(sandbox: Sandbox, pod: PodFacts) -> bool:
    status = sandbox.status
    number = attempt_number(status, pod)
    if pod.namespace != sandbox.namespace or _is_closed(sandbox, pod):
        return False
    if number == status.attempt:
        # A former leader may have created a cold Pod for the same attempt that has claimed a warm one.
        return _claimed_uid(status) in {"", pod.uid}
    return number > status.attempt


def _is_behind(status: SandboxStatus, pod: PodFacts) -> bool:
    """Return whether the status is newer than the cached Pod.

    A new leader's watches may deliver the status that closes an attempt before the deletion of its Pod.
    """
    number = attempt_number(status, pod)
    if number == status.attempt:
        return status.node_name is None and pod.bound and not pod.terminal
    return number < status.attempt


def _may_create_again(sandbox: Sandbox, last: PodFacts | None) -> bool:
    """Return False if the request has made a Pod whose program must not start a second time."""
    if last is None:
        return True
    if last.terminal:
        return False
    return not last.bound or sandbox.spec.recovery != "Never"


def _predates_the_spec(sandbox: Sandbox, pod: PodFacts) -> bool:
    status = sandbox.status
    if status.node_name is not None or attempt_number(status, pod) <= status.attempt:
        return False  # Once the status knows a Pod, the spec can no longer change it.
    if pod.generation is None or pod.generation >= sandbox.generation:
        return False
    return pod.spec_digest != sandbox.spec.digest  # The digest leaves out `lifetime`, which may change at any time.


def _waiting_reason(status: SandboxStatus) -> str:
    placed = status.condition(SandboxCondition.PLACED)
    if placed is None or status.phase is not Phase.PENDING:
        return ""
    return placed.reason


def _claimed_uid(status: SandboxStatus) -> str:
    """Return the UID of the claimed warm Pod, or "". A claim writes it together with the phase Running."""
    if status.phase is not Phase.RUNNING or status.placement is None:
        return ""
    return status.placement.pod_uid or ""
