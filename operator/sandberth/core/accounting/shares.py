"""Remembers how much of their reserved memory the settled Sandboxes of each namespace use."""

from collections import Counter
from typing import NamedTuple


class NodeSums(NamedTuple):
    """Holds the bytes that the settled Sandboxes of one node use and reserve, by namespace."""

    used: Counter[str]
    reserved: Counter[str]
    counts_until_s: float


class Shares:
    def __init__(self) -> None:
        self._nodes: dict[str, NodeSums] = {}  # By the Node's UID. The one that was replaced last comes last.
        self._used: Counter[str] = Counter()
        self._reserved: Counter[str] = Counter()

    def of(self, namespace: str, node_uid: str) -> float:
        """Return a namespace's share in the whole cluster, or on this node if that is higher. It is at least 1."""
        in_cluster = _share(self._used, self._reserved, namespace)
        node = self._nodes.get(node_uid)
        on_node = 0.0 if node is None else _share(node.used, node.reserved, namespace)
        return max(1.0, in_cluster, on_node)

    def replace(self, node_uid: str, sums: NodeSums, now_s: float) -> None:
        """Take a node's new sums, and drop those of nodes that have fallen silent."""
        self.forget(node_uid)
        self._nodes[node_uid] = sums
        self._used.update(sums.used)
        self._reserved.update(sums.reserved)
        self._forget_expired(now_s)

    def forget(self, node_uid: str) -> None:
        sums = self._nodes.pop(node_uid, None)
        if sums is None:
            return
        for namespace, reserved in sums.reserved.items():
            self._used[namespace] -= sums.used[namespace]
            self._reserved[namespace] -= reserved
            if not self._reserved[namespace]:
                del self._used[namespace]
                del self._reserved[namespace]

    def _forget_expired(self, now_s: float) -> None:
        while self._nodes:
            oldest_uid = next(iter(self._nodes))
            if self._nodes[oldest_uid].counts_until_s >= now_s:
                return
            self.forget(oldest_uid)


def _share(used: Counter[str], reserved: Counter[str], namespace: str) -> float:
    size = reserved.get(namespace)
    return used[namespace] / size if size else 0.0
