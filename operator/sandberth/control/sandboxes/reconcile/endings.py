"""Says whether an attempt's program may have run, what ended the attempt, and what follows. It changes nothing.

`_RULES` is the whole policy, and only `outcome_of` reads it. The Pods that are judged here come from `stages.py`, so
they show every run that was ever seen, even if their kubelet has forgotten it.
"""

import re
from enum import Enum, auto
from typing import NamedTuple

from sandberth.kube.names import FinishedReason, Phase, PlacedReason
from sandberth.kube.resources.pods import REJECTION_PREFIX, UNSEEN_EXITS, PodFacts

MAX_FAILED_STARTS = 3
MAX_EVICTIONS = 5
OWN_DISK_LIMIT = re.compile("Pod ephemeral local storage usage|Container .* local ephemeral storage|Usage of EmptyDir")
LOW_ON_RESOURCE = "The node was low on resource: "
_REJECTED_EVERYWHERE = frozenset({"AppArmor", "SysctlForbidden"})
_LOSSES = frozenset({"Evicted", "NodeLost", "NodeShutdown", "Preempting", "Shutdown", "Terminated"})


class Cause(Enum):
    COMPLETED = auto()
    OWN_FAULT = auto()  # The program failed or exceeded a limit of its own, or its image does not exist.
    LOST = auto()  # The Pod was deleted, drained or preempted, or its node went down.
    NODE_RAN_SHORT = auto()  # It was evicted for the node's memory or disk, which it may have used up itself.
    REJECTED = auto()  # The kubelet did not admit it. A restarted kubelet can also reject running Pods.
    START_FAILED = auto()  # It failed while starting, which may be its own fault or the node's.
    STUCK = auto()  # The same, but the kubelet keeps trying.
    DISK_FULL = auto()  # It is stuck because its node has no space left for its image.
    NOT_BOUND = auto()  # kube-scheduler cannot bind it.
    WITHDRAWN = auto()  # It no longer suits the Sandbox, or could not be handed over by its pool.


class _Next(Enum):
    SUCCEED = auto()
    FAIL = auto()
    WAIT = auto()  # Keep the Pod, whose kubelet may yet start it.
    RETRY = auto()  # Begin another attempt.
    RECOVER = auto()  # RETRY, or FAIL if the Sandbox has `recovery: Never`.
    MOVE = auto()  # RETRY, or WAIT if the Sandbox has `recovery: Never`.


class _Rule(NamedTuple):
    if_not_run: _Next
    if_it_may_have_run: _Next
    if_last_try: _Next = _Next.FAIL
    reason: PlacedReason = PlacedReason.POD_LOST


# fmt: off
_RULES = {
    #                           has not run    may have run   last try
    Cause.COMPLETED:      _Rule(_Next.SUCCEED, _Next.SUCCEED),
    Cause.OWN_FAULT:      _Rule(_Next.FAIL,    _Next.FAIL),
    Cause.LOST:           _Rule(_Next.RETRY,   _Next.RECOVER),
    Cause.WITHDRAWN:      _Rule(_Next.RETRY,   _Next.RECOVER),
    Cause.NODE_RAN_SHORT: _Rule(_Next.RETRY,   _Next.RECOVER, _Next.FAIL),
    Cause.START_FAILED:   _Rule(_Next.RETRY,   _Next.FAIL,    _Next.FAIL, reason=PlacedReason.NODES_REFUSED),
    Cause.STUCK:          _Rule(_Next.RETRY,   _Next.WAIT,    _Next.WAIT, reason=PlacedReason.NODES_REFUSED),
    Cause.DISK_FULL:      _Rule(_Next.RETRY,   _Next.MOVE,    _Next.WAIT, reason=PlacedReason.NODES_REFUSED),
    Cause.REJECTED:       _Rule(_Next.RETRY,   _Next.RECOVER,             reason=PlacedReason.NODES_REFUSED),
    Cause.NOT_BOUND:      _Rule(_Next.RETRY,   _Next.RECOVER,             reason=PlacedReason.UNSCHEDULABLE),
}
# fmt: on


class Ending(NamedTuple):
    """Describes how an attempt has ended or is stuck. `what` and `why` make up the message."""

    cause: Cause
    may_have_run: bool
    what: str
    why: str = ""
    is_last_try: bool = False  # The Sandbox has reached MAX_FAILED_STARTS or MAX_EVICTIONS, or has no node left to try.


class Finish(NamedTuple):
    phase: Phase
    reason: FinishedReason
    message: str


class Retry(NamedTuple):
    reason: PlacedReason
    message: str


def _next_after(ending: Ending, rule: _Rule) -> _Next:
    if ending.is_last_try:
        return rule.if_last_try
    return rule.if_it_may_have_run if ending.may_have_run else rule.if_not_run


def outcome_of(ending: Ending, recovery: str) -> Finish | Retry | None:  # noqa: PLR0911 - One for each case.
    """Return the Sandbox's final status, or why it gets another Pod, or None if it keeps waiting for this one."""
    rule = _RULES[ending.cause]
    why = f": {ending.why}" if ending.why else ""
    match _next_after(ending, rule):
        case _Next.SUCCEED:
            return Finish(Phase.SUCCEEDED, FinishedReason.COMPLETED, ending.what + why)
        case _Next.FAIL:
            return Finish(Phase.FAILED, FinishedReason.FAILED, ending.what + why)
        case _Next.RECOVER if recovery == "Never":
            return Finish(Phase.FAILED, FinishedReason.FAILED, f"{ending.what}, and recovery is Never{why}")
        case _Next.RECOVER:
            return Retry(PlacedReason.POD_LOST, ending.what + why)
        case _Next.MOVE if recovery == "Never":
            return None
        case _Next.RETRY | _Next.MOVE:
            return Retry(rule.reason, ending.what + why)
        case _Next.WAIT:
            return None


def may_have_run(pod: PodFacts) -> bool:
    """Judge a Pod that has ended or is gone. If it had a node, only its kubelet's final status can rule out a run."""
    is_reported_by_kubelet = pod.terminal and pod.reason != "NodeLost" and pod.disruption != "DeletionByPodGC"
    return pod.ran or (pod.bound and not is_reported_by_kubelet)


def cause_of(pod: PodFacts) -> Cause:  # noqa: PLR0911 - Each cause has its own return.
    """Return what has ended a terminal Pod. The phase comes last, because a stopped program may exit with 0."""
    if pod.message.startswith(REJECTION_PREFIX):
        if pod.reason in _REJECTED_EVERYWHERE and not pod.ran:
            return Cause.START_FAILED  # Other nodes probably reject it too, so its tries must be limited.
        return Cause.REJECTED
    if pod.reason == "Evicted" and OWN_DISK_LIMIT.match(pod.message):
        return Cause.OWN_FAULT
    if pod.message.startswith(LOW_ON_RESOURCE) or pod.disruption_message.startswith(LOW_ON_RESOURCE):
        return Cause.NODE_RAN_SHORT
    if pod.has_run_out_of_time:
        return Cause.OWN_FAULT
    was_told_to_stop = (pod.deleting or pod.disruption is not None) and not pod.ended_by_itself
    if was_told_to_stop or pod.reason in _LOSSES or pod.exit_reason in UNSEEN_EXITS:
        return Cause.LOST
    if pod.phase == "Succeeded":
        return Cause.COMPLETED
    return Cause.OWN_FAULT if pod.ran else Cause.START_FAILED
