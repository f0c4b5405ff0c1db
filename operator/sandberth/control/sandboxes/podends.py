"""Classifies how a terminal Pod ended, which decides what happens to its Sandbox."""

from enum import StrEnum

from sandberth.kube.pods import PodFacts

_REJECTED = "Pod was rejected: "  # the kubelet's prefix for admission failures
_FAULTS_OF_THE_POD = frozenset({"AppArmor", "SysctlForbidden"})  # other nodes would reject these too
# status.reason of Pods that the node or the control plane ended, through no fault of the program.
_LOSSES = frozenset({"Evicted", "NodeLost", "NodeShutdown", "Preempting", "Shutdown", "Terminated"})
# Reasons of containers whose exit was not observed: containerd found them dead after a node restart, or the kubelet did
# not find them. Their exit code is not real.
UNSEEN_EXITS = frozenset({"ContainerStatusUnknown", "Unknown"})


class Ending(StrEnum):
    """How a Pod ended."""

    COMPLETED = "completed"
    FAILED = "failed"  # by the program itself: final
    LOST = "lost"  # evicted, its node shut down or restarted: recovery decides
    NODE_REFUSED = "node-refused"  # the kubelet did not admit it
    NEVER_RAN = "never-ran"  # it failed before any container ran, for another cause


def ending_of(pod: PodFacts) -> Ending:
    """Return how a terminal Pod ended.

    A Pod that is being deleted ends because of that: the kubelet reports it terminal before the object goes.
    """
    if pod.deleting:
        return Ending.LOST
    if pod.phase == "Succeeded":
        return Ending.COMPLETED
    if pod.message.startswith(_REJECTED):
        return Ending.NEVER_RAN if pod.reason in _FAULTS_OF_THE_POD else Ending.NODE_REFUSED
    if pod.reason in _LOSSES or pod.disruption is not None or pod.exit_reason in UNSEEN_EXITS:
        return Ending.LOST
    if not pod.ran and pod.exit_code is None and pod.reason != "DeadlineExceeded":
        return Ending.NEVER_RAN
    return Ending.FAILED
