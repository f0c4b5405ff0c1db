"""Remembers the plain Pods that the filter has rejected, until they are bound or gone.

Such a Pod waits for as long as its condition PodScheduled gives one of the filter's reasons. If kube-scheduler finds no
node that fits by requests, it does not ask the filter, and only the changed condition shows that.
"""

import sys
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from sandberth.control.cache.cluster import State
from sandberth.control.extender.reasons import rejections_in
from sandberth.control.extender.scorer import requirements_of
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.ceilings import CEILINGS, Ceiling
from sandberth.core.placement.fit import UNCONSTRAINED, Requirements
from sandberth.core.placement.plainpods import PlainPod
from sandberth.kube.resources.pods import PodFacts

# Beyond this, the oldest are forgotten. kube-scheduler still retries them whenever it has bound another Pod.
_MAX_WAITERS = 50_000


def plain_pod_of(pod: PodFacts, requirements: Requirements, node_names: Iterable[str]) -> PlainPod:
    offered = frozenset(map(sys.intern, node_names))
    # Images only rank nodes, and would split a backlog into many kinds.
    return PlainPod(replace(requirements, images=(), offered_nodes=offered), pod.priority, pod.workload)


@dataclass(slots=True, eq=False)
class Waiter:
    pod: PodFacts
    plain: PlainPod
    rejected: Mapping[Rejection, int]  # The number of nodes for each reason.
    # When this process rejected it. None if it was found waiting, in which case its nodes are unknown.
    rejected_wall_s: float | None
    is_woken: bool = False
    failed_wakes: int = 0
    wake_after_s: float = 0.0

    @property
    def was_found(self) -> bool:
        return self.rejected_wall_s is None

    @property
    def ceiling(self) -> Ceiling | None:
        """The ceiling at which it waits, which is that for memory if it meets both."""
        return next((ceiling for ceiling in CEILINGS if ceiling.rejection in self.rejected), None)


class Waiters:
    def __init__(self, state: State) -> None:
        self._state = state
        self._rejected: dict[str, Waiter] = {}  # By UID. It includes those that now wait for something else.
        self._groups: dict[PlainPod, dict[str, Waiter]] = {}  # Those that wait for the filter, by kind and UID.
        state.stores.pods.subscribe(self._handle_pod)

    def __iter__(self) -> Iterator[Waiter]:
        for group in self._groups.values():
            yield from group.values()

    def groups(self) -> list[list[Waiter]]:
        return [list(group.values()) for group in self._groups.values()]

    def kinds(self) -> Iterable[PlainPod]:
        """Return one Pod for each group of equal waiters."""
        return self._groups.keys()

    def get(self, uid: str) -> Waiter | None:
        waiter = self._rejected.get(uid)
        is_waiting = waiter is not None and uid in self._groups.get(waiter.plain, ())
        return waiter if is_waiting else None

    def add(self, pod: PodFacts, plain: PlainPod, rejected: Mapping[Rejection, int]) -> None:
        if group := self._groups.get(plain):
            # With a set of nodes for each, 5,000 waiters on 1,000 nodes would take 160 MB.
            equal = next(iter(group.values()))
            plain = replace(plain, requirements=equal.plain.requirements)
        self._remember(Waiter(pod, plain, rejected, self._state.wall_s()))

    def forget(self, uid: str) -> None:
        waiter = self._rejected.pop(uid, None)
        if waiter is not None:
            self._leave_group(waiter)

    def sweep(self) -> None:
        """Forget the Pods that came and went while the watch was broken, and so caused no event."""
        pods = self._state.stores.pods
        for waiter in [waiter for uid, waiter in self._rejected.items() if uid not in pods]:
            self._review(waiter)

    def _handle_pod(self, old: PodFacts | None, new: PodFacts | None) -> None:
        if new is None:
            if old is not None:
                self.forget(old.uid)
        elif (waiter := self._rejected.get(new.uid)) is not None:
            self._review(waiter)
        elif old is None and new.by_extender and (rejected := rejections_in(new.unschedulable)):
            # The extender has restarted, and kube-scheduler does not ask again by itself. A Pod that begins to wait
            # later is left to the replica that has rejected it, so that a standby does not wake it too.
            plain = plain_pod_of(new, requirements_of(new, UNCONSTRAINED), node_names=())
            self._remember(Waiter(new, plain, rejected, rejected_wall_s=None))

    def _remember(self, waiter: Waiter) -> None:
        self.forget(waiter.pod.uid)
        if len(self._rejected) >= _MAX_WAITERS:
            self.forget(next(iter(self._rejected)))
        self._rejected[waiter.pod.uid] = waiter
        self._review(waiter)

    def _review(self, waiter: Waiter) -> None:
        """Compare a waiter with the Pod cache, which may be ahead of kube-scheduler's request or behind it."""
        pods = self._state.stores.pods
        uid = waiter.pod.uid
        cached = pods.get(uid)
        if cached is None:
            has_left = waiter.pod.resource_version <= pods.resource_version
        else:
            has_left = cached.bound or cached.deleting or cached.terminal
        if has_left:
            self.forget(uid)
            return
        awaits_condition = cached is None or cached.resource_version <= waiter.pod.resource_version
        if awaits_condition or (cached is not None and rejections_in(cached.unschedulable)):
            self._groups.setdefault(waiter.plain, {})[uid] = waiter
        else:
            self._leave_group(waiter)

    def _leave_group(self, waiter: Waiter) -> None:
        group = self._groups.get(waiter.plain, {})
        if group.pop(waiter.pod.uid, None) is not None and not group:
            del self._groups[waiter.plain]
