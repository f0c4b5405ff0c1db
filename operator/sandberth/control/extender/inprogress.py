"""Counts a Pod on the node that was recommended for it, until the watch shows what became of it."""

from sandberth.control.cache.cluster import State
from sandberth.control.extender.reasons import rejections_in
from sandberth.kube.resources.pods import PodFacts

# The extender keeps reservations for at most this many Pods. The limit guards against a flood of requests for Pods that
# do not exist.
_MAX_PODS = 10_000


class InProgress:
    """Reserves node capacity for scored Pods, by Pod UID. Reservations have no timeout."""

    def __init__(self, state: State) -> None:
        self._state = state
        # The resourceVersion of each Pod for which kube-scheduler asked the extender for scores, by UID.
        self._versions: dict[str, int] = {}
        state.stores.pods.subscribe(self._handle_pod)

    def __len__(self) -> int:
        return len(self._versions)

    def add(self, pod: PodFacts, node_uid: str) -> None:
        """Reserve capacity for a scored Pod, unless the Pod cache already shows it as bound, gone or unschedulable."""
        self.remove(pod.uid)
        if self._is_scheduling_over(pod.uid, pod.resource_version):
            return
        if len(self._versions) >= _MAX_PODS:
            oldest_uid = next(iter(self._versions))
            self.remove(oldest_uid)
        self._versions[pod.uid] = pod.resource_version
        self._state.ledger.reserve(
            _attempt_id(pod.uid), node_uid, pod.nominal, pod.requests, pod.namespace, is_plain=not pod.attempt_id
        )

    def remove(self, uid: str) -> None:
        if self._versions.pop(uid, None) is not None:
            self._state.ledger.release(_attempt_id(uid))

    def sweep(self) -> None:
        """Release the reservations of Pods that came and went while the watch was broken, and so caused no event."""
        uids = [uid for uid, version in self._versions.items() if self._is_scheduling_over(uid, version)]
        for uid in uids:
            self.remove(uid)

    def _handle_pod(self, old: PodFacts | None, new: PodFacts | None) -> None:
        pod = new or old
        if pod is None or pod.uid not in self._versions:
            return
        is_deleted = new is None
        if is_deleted or self._is_scheduling_over(pod.uid, self._versions[pod.uid]):
            self.remove(pod.uid)

    def _is_scheduling_over(self, uid: str, version: int) -> bool:
        """Return whether a Pod has ended, has a node, or was found unschedulable after resourceVersion `version`."""
        pods = self._state.stores.pods
        pod = pods.get(uid)
        if pod is None:
            # If the cache has already passed this version, the Pod must have been deleted.
            # Version 0 means that the request named none, which leaves that open.
            return 0 < version <= pods.resource_version
        if pod.node_name or pod.deleting or pod.terminal:
            return True
        if pod.unschedulable is None or pod.resource_version <= version:
            return False
        # A Pod that has waited at a ceiling keeps that condition until it is bound. A newer version, such as from a
        # late wake-up, does not mean that it was rejected again: the filter would have released its reservation.
        return not rejections_in(pod.unschedulable)


def _attempt_id(uid: str) -> str:
    return f"pod/{uid}"
