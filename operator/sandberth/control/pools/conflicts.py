"""Chooses the warm Pods that keep another Pod from being scheduled for a reason other than capacity.

Such reasons are anti-affinity, topology spread, volumes and devices. kube-scheduler does not say which Pods are in the
way, so one node is tried at a time, a few times for each Sandbox or Pod.
"""

from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

from sandberth.control.cache.cluster import State
from sandberth.control.cache.warmpods import ClearedNode
from sandberth.control.pools.blockers import Blockers, find_blockers, has_conflict
from sandberth.kube.resources.pods import PodFacts

_SETTLE_SECONDS = 3.0  # A new Pod is often unschedulable for a moment, for example until its volume exists.
_BIND_SECONDS = 20.0  # kube-scheduler retries a Pod within 10 s after another Pod has been deleted.
# If a Pod was blocked only by the anti-affinity of a Pod that is now deleted, kube-scheduler 1.34 may not retry it for
# over five minutes (kubernetes/kubernetes#134393). A Sandbox avoids that wait by replacing its Pod.
_REPELLED_PHRASE = "existing pods anti-affinity"
_REPELLED_BIND_SECONDS = 360.0
_MAX_TRIES = 4
_TRIES_FORGOTTEN_SECONDS = 600.0
_MAX_PODS_PER_ROUND = 10


@dataclass(slots=True)
class _Stuck:
    pod: PodFacts  # It is unschedulable because of other Pods.
    due_s: float  # When to look for its blockers next.


class _Try(NamedTuple):
    node_name: str
    at_s: float


class _Pause(NamedTuple):
    pool_uids: set[str]
    until_s: float


class Conflicts:
    """Tracks the Pods that kube-scheduler cannot place because of other Pods."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._stuck: dict[str, _Stuck] = {}
        # Where and when warm Pods were deleted for each unschedulable Pod, by `_key_of` that Pod.
        self._tries: dict[str, list[_Try]] = {}
        # The pools that must not refill until an unschedulable Pod is bound or a time limit passes, by the same key.
        self._pauses: dict[str, _Pause] = {}
        state.stores.pods.subscribe(self._handle_pod)

    def is_paused(self, pool_uid: str) -> bool:
        """Return whether a pool must not refill, because it has just given way to a Pod that is not bound yet."""
        return any(pool_uid in pause.pool_uids and self._is_waiting(key) for key, pause in self._pauses.items())

    def _is_waiting(self, key: str) -> bool:
        """Return whether the Sandbox or Pod for which pools are paused still exists, and has time left to be bound."""
        exists = key in self._stuck or self._state.stores.sandboxes.get(key) is not None
        return exists and self._state.now_s() < self._pauses[key].until_s

    def _handle_pod(self, old: PodFacts | None, new: PodFacts | None) -> None:
        if new is not None and new.bound and not new.deleting:
            self._pauses.pop(_key_of(new), None)
        if new is None or new.bound or new.deleting:
            if old is not None:
                self._stuck.pop(old.uid, None)
        elif new.uid in self._stuck:
            # Keep the latest version of the Pod, because kube-scheduler may now give another reason for not binding it.
            self._stuck[new.uid].pod = new
        elif has_conflict(new):
            settle_seconds = min(_SETTLE_SECONDS, self._state.settings.unschedulable_after_seconds / 4)
            self._stuck[new.uid] = _Stuck(new, self._state.now_s() + settle_seconds)

    async def choose_victims(self) -> list[str]:
        """Return the UIDs of the warm Pods to delete now, and pause their pools. Raises ApiError or Unreachable."""
        now_s = self._state.now_s()
        self._forget_expired(now_s)
        due = (stuck for stuck in self._stuck.values() if stuck.due_s <= now_s)
        batch = list(islice(due, _MAX_PODS_PER_ROUND))
        victims: list[str] = []
        for stuck in batch:
            pod = stuck.pod
            tried_nodes = [each.node_name for each in self._tries.get(_key_of(pod), [])]
            blockers = None
            if len(tried_nodes) < _MAX_TRIES:
                blockers = await find_blockers(self._state, pod, tried_nodes)
            stuck.due_s = now_s + _BIND_SECONDS
            if blockers is not None and pod.uid in self._stuck:  # The Pod may have been bound during the search.
                self._record_try(pod, blockers, now_s)
                victims.extend(blocker.uid for blocker in blockers.pods)
        return victims

    def _forget_expired(self, now_s: float) -> None:
        self._tries = {
            key: tries for key, tries in self._tries.items() if now_s - tries[-1].at_s < _TRIES_FORGOTTEN_SECONDS
        }
        self._pauses = {key: pause for key, pause in self._pauses.items() if self._is_waiting(key)}
        warm = self._state.warm
        warm.cleared = {key: node for key, node in warm.cleared.items() if key in self._pauses}

    def _record_try(self, pod: PodFacts, blockers: Blockers, now_s: float) -> None:
        """Note that these blockers are deleted for a Pod, and pause their pools."""
        key = _key_of(pod)
        self._tries.setdefault(key, []).append(_Try(blockers.node_name, now_s))
        pool_uids = {blocker.warm.pool_uid for blocker in blockers.pods if blocker.warm is not None}
        if key in self._pauses:
            pool_uids |= self._pauses[key].pool_uids
        is_repelled = _REPELLED_PHRASE in (pod.unschedulable or "")
        pause_seconds = _REPELLED_BIND_SECONDS if is_repelled else _BIND_SECONDS
        self._pauses[key] = _Pause(pool_uids, now_s + pause_seconds)
        if is_repelled:
            # This tells the Sandbox to replace its Pod as soon as the blockers are gone.
            deleted_uids = tuple(blocker.uid for blocker in blockers.pods)
            self._state.warm.cleared[key] = ClearedNode(blockers.node_name, pod.uid, deleted_uids)


def _key_of(pod: PodFacts) -> str:
    """Return the UID of a Pod's Sandbox, which covers a replacement Pod too, or else the Pod's own UID."""
    return pod.owner_uid or pod.uid
