"""Remembers the warm Pods that have provably ended before any Sandbox got them.

That the cache showed a Pod as warm proves nothing: if the response to its hand-over is lost, the program runs while the
cache still says so. Proof is a version that no hand-over can follow. That is the last one, from the watch event of its
deletion, or one in which it is already ending, because no leader hands such a version over.
"""

from collections import OrderedDict

from sandberth.kube.api.store import Store
from sandberth.kube.resources.pods import PodFacts

_MAX_PODS = 16_384  # This is more than the largest pool has.


class UnclaimedEnds:
    def __init__(self, pods: Store[PodFacts]) -> None:
        self._uids: OrderedDict[str, None] = OrderedDict()
        pods.last_state_listener = self._add_if_unclaimed
        pods.subscribe(self._handle_pod)

    def __contains__(self, pod_uid: str) -> bool:
        return pod_uid in self._uids

    def _handle_pod(self, _old: PodFacts | None, new: PodFacts | None) -> None:
        if new is not None and (new.deleting or new.terminal):
            self._add_if_unclaimed(new)

    def _add_if_unclaimed(self, pod: PodFacts) -> None:
        if not pod.is_unclaimed:
            return
        self._uids[pod.uid] = None
        if len(self._uids) > _MAX_PODS:
            self._uids.popitem(last=False)
