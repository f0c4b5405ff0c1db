"""Keeps a system Pod's room in the ledger after it has ended, until its successor is bound there.

A DaemonSet creates the successor only then. If a waiting Sandbox took the room first, the successor would preempt a
Sandbox, or never start. The room of Sandberth's own replicas is kept too, so that placeholder Pods can return to it.
"""

from dataclasses import replace
from typing import NamedTuple

from sandberth.control.cache.accounting import allocation_of
from sandberth.control.cache.cluster import State
from sandberth.kube.resources.objects import moment
from sandberth.kube.resources.pods import PodFacts

_MAX_KEEP_SECONDS = 60.0
# Anybody can name a DaemonSet as a Pod's owner, and kept room needs no quota. So it is kept no longer than the Pod has
# existed, and not at all if that is less than the time between two calls of `expire`.
_MIN_AGE_SECONDS = 5.0


class _Place(NamedTuple):
    """What a Pod has in common with its successor, whose name differs only in its random suffix."""

    node_name: str
    namespace: str
    name_prefix: str


class Vacancies:
    def __init__(self, state: State) -> None:
        self._state = state
        self._deadlines_s: dict[_Place, dict[str, float]] = {}  # By the UID under which the ledger keeps the room.
        self._freed_nodes: set[str] = set()

    def apply_pod(self, old: PodFacts | None, new: PodFacts | None) -> None:
        pod = new or old
        if pod is None or not self._is_system_pod(pod):
            return
        place = _Place(pod.node_name, pod.namespace, pod.name.rpartition("-")[0])
        if _holds_room(old) and not _holds_room(new):
            self._keep(place, pod)
        elif _holds_room(new) and not _holds_room(old) and place in self._deadlines_s:
            oldest_uid = next(iter(self._deadlines_s[place]))
            self._free(place, oldest_uid)

    def expire(self) -> set[str]:
        """Free the room that no successor has taken in time. Return the nodes that have got room since the last call.

        That includes those whose successor has come, because it may be smaller.
        """
        now_s = self._state.now_s()
        for place, deadlines_s in list(self._deadlines_s.items()):
            due = [uid for uid, deadline_s in deadlines_s.items() if deadline_s <= now_s]
            for uid in due:
                self._free(place, uid)
        freed_nodes = self._freed_nodes
        self._freed_nodes = set()
        return freed_nodes

    def _is_system_pod(self, pod: PodFacts) -> bool:
        if pod.attempt_id is not None:
            return False
        return pod.is_daemon or pod.namespace == self._state.settings.namespace

    def _keep(self, place: _Place, pod: PodFacts) -> None:
        state = self._state
        created = moment(pod.created_at)
        age_seconds = 0.0 if created is None else state.wall_s() - created.timestamp()
        if age_seconds < _MIN_AGE_SECONDS:
            return
        uid = f"successor of {pod.uid}"
        state.ledger.pod_observed(replace(allocation_of(pod), pod_uid=uid, by_extender=False, is_vacancy=True))
        self._deadlines_s.setdefault(place, {})[uid] = state.now_s() + min(age_seconds, _MAX_KEEP_SECONDS)

    def _free(self, place: _Place, uid: str) -> None:
        self._state.ledger.pod_ended(uid, None, place.node_name)
        self._freed_nodes.add(place.node_name)
        del self._deadlines_s[place][uid]
        if not self._deadlines_s[place]:
            del self._deadlines_s[place]


def _holds_room(pod: PodFacts | None) -> bool:
    return pod is not None and pod.bound and not pod.terminal
