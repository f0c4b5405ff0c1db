"""Says how a Sandbox's program has ended, for its final status. A container that a webhook injects is no part of it."""

from sandberth.control.sandboxes.reconcile.endings import Cause, Finish, cause_of
from sandberth.kube.names import START_ERRORS, FinishedReason
from sandberth.kube.podbuilding.building import container_names
from sandberth.kube.resources.pods import UNSEEN_EXITS, PodFacts
from sandberth.kube.resources.sandbox import SandboxSpec

_MADE_UP_EXITS = frozenset({*START_ERRORS, *UNSEEN_EXITS})  # With these reasons, the code comes from the node.


def exit_code_of(finish: Finish, pod: PodFacts, spec: SandboxSpec) -> int | None:
    """Return the code of a program that ended by itself or for memory. Of several containers, the first failure counts.

    A program that Kubernetes stops may exit with any code, even with 0, and that is not its result.
    """
    if finish.reason is FinishedReason.COMPLETED:
        return 0
    was_stopped = bool(pod.reason) or cause_of(pod) is not Cause.OWN_FAULT
    if not pod.terminal or was_stopped:
        return None
    own_names = container_names(spec)
    exits = (each.how for each in pod.exits if each.container in own_names)
    return next((each.exit_code for each in exits if each.exit_code and each.reason not in _MADE_UP_EXITS), None)


def was_killed_for_memory(pod: PodFacts, spec: SandboxSpec) -> bool:
    """Return whether the node has reported the kill of any process, which the program may have survived."""
    own_names = container_names(spec) | container_names(spec, "initContainers")
    return not own_names.isdisjoint(pod.oom_killed)
