"""Checks that the Pods of a node fit on it, at one moment or throughout a run."""

from collections import defaultdict
from collections.abc import Collection

from sandberth.core.quantity import cpu_millicores, whole_bytes
from sandberth.kube.resources.pods import PodFacts
from sandberth.lab.cluster.nodes import NodeSize

MAX_OVERCOMMIT_PERCENT = 400


def excesses(pods: Collection[PodFacts], size: NodeSize) -> list[str]:
    """Return a phrase for each limit that these Pods together exceed on a node of this size."""
    cpu = cpu_millicores(size.cpu)
    memory = whole_bytes(size.memory)
    sums = {
        "CPU requests": (sum(pod.requests.cpu_millicores for pod in pods), cpu),
        "memory requests": (sum(pod.requests.memory_bytes for pod in pods), memory),
        "nominal CPU": (sum(pod.nominal.cpu_millicores for pod in pods), cpu * MAX_OVERCOMMIT_PERCENT // 100),
        "nominal memory": (sum(pod.nominal.memory_bytes for pod in pods), memory),
        "Pods": (len(pods), size.pods),
    }
    return [f"more {what} than fit: {total} of {most}" for what, (total, most) in sums.items() if total > most]


class Occupancy:
    """Follows the Pods on nodes of one size, and records each arrival that overfills a node.

    It needs the events of one watch in their order, which is the order in which the API server stored the changes.
    """

    def __init__(self, size: NodeSize) -> None:
        self.overfilled: list[str] = []
        self._size = size
        # A node that is deleted and created again starts empty, so its UID is part of the key.
        self._pods: dict[tuple[str, str], dict[str, PodFacts]] = defaultdict(dict)

    def observe(self, pod: PodFacts, *, gone: bool = False) -> None:
        if not pod.bound:
            return
        held = self._pods[pod.node_name, pod.node_uid]
        if gone or pod.terminal:
            held.pop(pod.uid, None)
        elif pod.uid not in held:
            held[pod.uid] = pod
            found = excesses(held.values(), self._size)
            self.overfilled += (f"with Pod {pod.name}, node {pod.node_name} held {each}" for each in found)

    def forget_pods(self) -> None:
        """Prepare for a new list, because Pods may have ended while the watch was broken."""
        self._pods.clear()
