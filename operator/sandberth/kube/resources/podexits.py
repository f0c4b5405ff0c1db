"""Finds the containers of a Pod that have ended for good, and whether they did so before it was told to stop."""

from datetime import datetime

import msgspec

from sandberth.kube.resources.podmodel import ContainerSpec, ExitCodes, Pod, Terminated

# The time of an exit comes from the node's clock, and that of a deletion from the API server's. If the node is 5 s
# behind, a program that a drain has stopped seems to have ended 5 s before the drain.
_CLOCK_MARGIN_SECONDS = 60


class FinalExit(msgspec.Struct, frozen=True):
    """The end of a container that its kubelet does not restart."""

    container: str
    how: Terminated
    is_outlived: bool  # Another container of the Pod had yet to end.
    is_voluntary: bool  # Nobody had deleted the Pod or marked it as disrupted. False if in doubt.


def final_exits(pod: Pod, *, is_disrupted: bool) -> tuple[FinalExit, ...]:
    statuses = pod.status.container_statuses or []
    ended = {each.name: each.state.terminated for each in statuses if each.state and each.state.terminated}
    if not ended:
        return ()
    for container in pod.spec.containers:
        how = ended.get(container.name)
        if how is not None and is_restarted(container, pod.spec.restart_policy, how.exit_code):
            del ended[container.name]
    is_outlived = len(ended) < len(statuses)
    is_undisturbed = pod.metadata.deletion_timestamp is None and not is_disrupted
    return tuple(
        FinalExit(name, how, is_outlived, is_voluntary=is_undisturbed or _ended_before_deletion(pod, how))
        for name, how in ended.items()
    )


def is_restarted(container: ContainerSpec, pod_policy: str | None, exit_code: int) -> bool:
    """Return whether the kubelet starts a container again after this exit.

    The container's own rules come first, then its own policy, and then that of its Pod.
    """
    for rule in container.restart_policy_rules or ():
        if rule.exit_codes is not None and _matches(rule.exit_codes, exit_code):
            return True
    policy = container.restart_policy or pod_policy
    return policy == "Always" or (policy == "OnFailure" and exit_code != 0)


def _matches(codes: ExitCodes, exit_code: int) -> bool:
    is_listed = exit_code in (codes.values or ())
    return is_listed if codes.operator == "In" else not is_listed


def _ended_before_deletion(pod: Pod, how: Terminated) -> bool:
    deadline = pod.metadata.deletion_timestamp
    grace_seconds = pod.metadata.deletion_grace_period_seconds
    if deadline is None or grace_seconds is None or how.finished_at is None:
        return False
    if grace_seconds <= 1 and grace_seconds != pod.spec.termination_grace_period_seconds:
        # This may be a second delete, such as the kubelet's own. Newer API servers then store the time of that one.
        return False
    try:
        until_deadline = datetime.fromisoformat(deadline) - datetime.fromisoformat(how.finished_at)
    except ValueError:  # The API server accepts years that Python does not.
        return False
    return until_deadline.total_seconds() - grace_seconds > _CLOCK_MARGIN_SECONDS
