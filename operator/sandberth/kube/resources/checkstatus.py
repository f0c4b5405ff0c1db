"""Reads the network check's status. The check is no part of the Sandbox, so its run and its success do not count."""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from sandberth.kube import names
from sandberth.kube.resources.podmodel import ContainerState, ContainerStatus, Terminated, Waiting
from sandberth.kube.resources.pods import INIT_CONTAINER_ERROR, PULL_FAILURES, UNSEEN_EXITS

NETWORK_CHECK_FAILED: Final = "the network check failed"
NO_ANSWER_EXIT_CODE: Final = 75  # See `kube/networkprobe.py`.
_LACKS_IMAGE = "the network check needs the operator's image"
_HOW_TO_SKIP = "the operator's --trust-network-policies turns the check off"
_IMAGE_FAILURES = PULL_FAILURES | {"ImageInspectError"}


def with_check_explained(init: list[ContainerStatus]) -> list[ContainerStatus]:
    """Return a Pod's init containers without a check that has passed, and with the cause if it fails."""
    return [_explained(each) if each.name == names.NETWORK_CHECK else each for each in init if not _has_passed(each)]


def is_unanswered(init: Iterable[ContainerStatus]) -> bool:
    """Return whether the check's latest run that has ended got no answer from the operator's Pods."""
    for container in init:
        if container.name == names.NETWORK_CHECK:
            states = (container.state, container.last_state)
            exit_codes = [state.terminated.exit_code for state in states if state and state.terminated]
            return exit_codes[:1] == [NO_ANSWER_EXIT_CODE]
    return False


def _has_passed(container: ContainerStatus) -> bool:
    if container.name != names.NETWORK_CHECK or container.state is None:
        return False
    return container.state.terminated is not None and container.state.terminated.exit_code == 0


def _explained(check: ContainerStatus) -> ContainerStatus:
    state = check.state or ContainerState()
    last_exit = None if check.last_state is None else check.last_state.terminated
    if last_exit is not None and _is_failure(last_exit):
        # Under `restartPolicy: OnFailure` the kubelet repeats the check for ever, and says only CrashLoopBackOff.
        state = ContainerState(waiting=Waiting(INIT_CONTAINER_ERROR, _failure_message(last_exit)))
    elif state.terminated is not None and _is_failure(state.terminated):
        state = ContainerState(terminated=replace(state.terminated, message=_failure_message(state.terminated)))
    elif state.waiting is not None and state.waiting.reason in _IMAGE_FAILURES:
        message = f"{state.waiting.message}; {_LACKS_IMAGE}, and {_HOW_TO_SKIP}"
        state = ContainerState(waiting=Waiting(state.waiting.reason, message))
    return replace(check, state=state, restart_count=0)


def _is_failure(ended: Terminated) -> bool:
    return ended.exit_code != 0 and ended.reason not in UNSEEN_EXITS


def _failure_message(ended: Terminated) -> str:
    if ended.reason == "OOMKilled":
        cause = "it ran out of memory, so raise the memory limit of the Sandbox's first container, which it shares"
    else:
        cause = ended.message.strip() or f"exit code {ended.exit_code}, {ended.reason}"
    return f"{NETWORK_CHECK_FAILED}: {cause}; {_HOW_TO_SKIP}"
