"""Deletes warm Pods whose capacity or quota other Pods wait for, and keeps pools from taking it back.

This module chooses the victims for capacity. `quotas.py` and `conflicts.py` choose those for the other reasons.
"""

import asyncio
import logging
import time
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from math import inf
from typing import Protocol

from sandberth.control.cache.cluster import State
from sandberth.control.pools.conflicts import Conflicts
from sandberth.control.pools.deletes import delete_warm_pod
from sandberth.control.pools.quotas import QuotaPreemption
from sandberth.control.scheduling.requirements import Validator
from sandberth.control.telemetry.redaction import redact_error
from sandberth.core.errors import SandberthError
from sandberth.core.placement.choice import NodeChoice
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.preemption import Demand, PreemptionPlan
from sandberth.core.placement.request import Request
from sandberth.core.resources import ZERO
from sandberth.kube.api.paths import pod_path
from sandberth.kube.api.retries import pause_after
from sandberth.kube.phrases import insufficient_resources, lacks_host_port
from sandberth.kube.podbuilding.template import scheduler_fields, volume_claims
from sandberth.kube.resources.constraints import constraints_of
from sandberth.kube.resources.podrequests import PodSpecError
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.sandboxpool import SandboxPool

LOG = logging.getLogger(__name__)
_INTERVAL_SECONDS = 0.1
# After a round of preemption, pause for 19 times its CPU time, so that preemption uses at most 5 % of a core.
_PAUSE_FACTOR = 19
# This limit applies separately to unschedulable Pods, and to Sandboxes that wait for a node.
_MAX_DEMANDS_PER_ROUND = 100
# Preemption stops making room for a Pod that stays unbound this long although a node has room for it. kube-scheduler
# retries within 10 s, so something else must block the Pod.
_BIND_SECONDS = 20.0
_IGNORE_SECONDS = 300.0


class WaitingSandboxes(Protocol):
    """The interface through which preemption sees and retries the Sandboxes that wait for a node or for quota."""

    def demands_without_node(self) -> list[Demand]:
        """Return the requirements of the Sandboxes that wait for a node, in the order in which they get room."""

    def choose_for_pool(self, request: Request) -> NodeChoice:
        """Choose a node for a new warm Pod, but none whose room a waiting Sandbox needs."""

    def quota_rejections(self, namespace: str, since_s: float) -> Iterator[tuple[str, str]]:
        """Yield the UID and error message of each waiting Sandbox that a quota has rejected since `since_s`."""

    def retry_without_node(self) -> None:
        """Retry the placement of the Sandboxes that wait for a node."""


@dataclass(slots=True)
class _Unschedulable:
    pod: PodFacts
    # The unschedulable Pod's resources and constraints, or None until it has been read from the API server.
    demand: Demand | None = None
    has_room_since_s: float | None = None
    ignored_until_s: float = 0.0

    def note_room(self, now_s: float) -> None:
        """Note that a node has room for the Pod, and ignore it for a while if that has not helped."""
        if self.has_room_since_s is None:
            self.has_room_since_s = now_s
        elif now_s - self.has_room_since_s > _BIND_SECONDS:
            self.has_room_since_s = None
            self.ignored_until_s = now_s + _IGNORE_SECONDS


class Preemption:
    """Deletes warm Pods to make room for other Pods. `kept` has the UIDs of the nodes where that room is kept free."""

    def __init__(self, state: State, sandboxes: WaitingSandboxes) -> None:
        self.kept: set[str] = set()
        self._state = state
        self._sandboxes = sandboxes
        self._conflicts = Conflicts(state)
        self._quotas = QuotaPreemption(state, sandboxes.quota_rejections)
        self._unschedulable: dict[str, _Unschedulable] = {}
        self._victims: set[str] = set()  # The UIDs of the warm Pods that the last round of preemption chose to delete.
        self._deleted: set[str] = set()  # The UIDs of preempted Pods that are still in the cache.
        self._next_demand = 0
        self._deletes = asyncio.Semaphore(state.api.deletes.max_limit)
        state.stores.pods.subscribe(self._handle_pod)

    def must_wait(self, pool: SandboxPool) -> bool:
        """Return whether a refill would take back the quota, or restore the conflict, for which Pods were deleted."""
        return self._quotas.was_just_freed(pool.metadata.namespace) or self._conflicts.is_paused(pool.uid)

    def choose_for_pool(self, request: Request) -> NodeChoice:
        """Choose a node for a new warm Pod, but none whose room a waiting Sandbox needs."""
        return self._sandboxes.choose_for_pool(request)

    def _handle_pod(self, old: PodFacts | None, new: PodFacts | None) -> None:
        if new is not None and _waits_for_capacity(new):
            self._unschedulable.setdefault(new.uid, _Unschedulable(new))
        elif old is not None:
            self._unschedulable.pop(old.uid, None)

    async def run(self) -> None:
        """Choose and delete the warm Pods to preempt, in rounds, until cancelled."""
        failures = 0
        pause = 0.0
        while True:
            await asyncio.sleep(max(_INTERVAL_SECONDS, pause))
            try:
                pause = await self._run_round()
                failures = 0
            except SandberthError as error:
                LOG.info("Warm Pods cannot give way: %s; retrying.", redact_error(error))
                failures += 1
                pause = pause_after(error, failures, self._state.rng)

    async def _run_round(self) -> float:
        """Preempt one batch of warm Pods, and return the delay before the next batch."""
        state = self._state
        if not state.warm.pools and not state.warm.pods:
            self.kept = set()
            return 0.0
        # If too many Pods wait, the round takes the newest ones. Among these, the oldest gets room first.
        newest_first = reversed(self._unschedulable.values())
        due = (each for each in newest_first if each.ignored_until_s <= state.now_s())
        waiting = list(islice(due, _MAX_DEMANDS_PER_ROUND))
        await asyncio.gather(*(self._read_demand(each) for each in waiting if each.demand is None))
        for_conflicts = await self._conflicts.choose_victims()
        for_quotas = await self._quotas.choose_victims()

        began_s = time.process_time()
        self._deleted = {uid for uid in self._deleted if uid in state.warm.pods}
        victims = set(self._plan_for_capacity(waiting))
        # A Sandbox may have claimed one of these Pods while they were being chosen.
        victims.update(uid for uid in for_conflicts + for_quotas if not state.warm.is_held(uid))
        self._victims = victims - self._deleted
        pause = _PAUSE_FACTOR * (time.process_time() - began_s)

        for uid in self._victims:
            state.warm.preempt(uid)
        await asyncio.gather(*map(self._delete, self._victims))
        return pause

    async def _delete(self, uid: str) -> None:
        """Delete a warm Pod without a grace period: nobody has used it, and many programs ignore SIGTERM."""
        async with self._deletes:
            pod = self._state.warm.pods.get(uid)
            if pod is not None and await delete_warm_pod(self._state, pod, at_once=True):
                self._deleted.add(uid)
                self._state.metrics.pool_preempted.inc()

    def is_deleting(self, uid: str) -> bool:
        return uid in self._victims or uid in self._deleted

    async def _read_demand(self, waiting: _Unschedulable) -> None:
        """Read the constraints of a Pod, which the cache does not keep."""
        pod = waiting.pod
        body = await self._state.api.get(pod_path(pod.namespace, pod.name)) or {}
        spec = body.get("spec", {})
        volumes = await Validator(self._state).volumes(pod.namespace, volume_claims(spec))
        try:
            requirements = Requirements(ZERO, pod.requests, constraints=constraints_of(spec, volumes=volumes))
        except PodSpecError:
            waiting.ignored_until_s = inf
            return
        depends_on_pods = any(not field.startswith("volumes") for field in scheduler_fields(spec))
        priority = pod.priority if pod.owner_uid is None else inf  # A Sandbox's Pod outranks every warm Pod.
        waiting.demand = Demand(requirements, by_scheduler=True, on_every_node=depends_on_pods, priority=priority)

    def _plan_for_capacity(self, newest_first: list[_Unschedulable]) -> list[str]:
        state = self._state
        now_s = state.now_s()
        plan = PreemptionPlan(
            state.fleet,
            state.flags.parameters,
            state.warm.discarded,
            self._priority_of,
            now_s=now_s,
            undeletable=state.warm.undeletable,
        )
        for demand in self._take_next_demands():
            plan.add(demand)
        for each in reversed(newest_first):
            is_still_waiting = each.pod.uid in self._unschedulable
            has_room = False
            if is_still_waiting and each.demand is not None:
                has_room = plan.add(each.demand)
            if has_room:
                each.note_room(now_s)
            else:
                each.has_room_since_s = None
        self.kept = plan.kept
        return plan.victims

    def _take_next_demands(self) -> list[Demand]:
        """Return this round's share of the waiting Sandboxes. They take turns, as the first may never fit."""
        demands = self._sandboxes.demands_without_node()
        first = self._next_demand if self._next_demand < len(demands) else 0
        self._next_demand = first + _MAX_DEMANDS_PER_ROUND
        return demands[first : self._next_demand]

    def _priority_of(self, uid: str) -> int:
        pod = self._state.warm.pods.get(uid)
        return 0 if pod is None else pod.priority


def _waits_for_capacity(pod: PodFacts) -> bool:
    if pod.node_name or pod.deleting:
        return False
    message = pod.unschedulable or ""
    return bool(insufficient_resources(message)) or lacks_host_port(message)
