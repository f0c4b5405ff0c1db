"""Deletes warm Pods whose capacity or quota other Pods wait for, and keeps pools from taking it back."""

import asyncio
import logging
import re
import time
from collections.abc import Iterator
from dataclasses import dataclass
from http import HTTPStatus
from itertools import islice
from math import inf
from typing import Any, NamedTuple, Protocol

from sandberth.control.cache.cluster import State
from sandberth.control.cache.warmpods import is_ready
from sandberth.control.pools.conflicts import Conflicts
from sandberth.control.scheduling.quota import counts_warm_pod, quota_name, quota_victims
from sandberth.control.scheduling.requirements import Validator
from sandberth.core.errors import SandberthError
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.preemption import Demand, Plan
from sandberth.core.resources import ZERO
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import pod_path, quota_path
from sandberth.kube.api.retries import pause_after
from sandberth.kube.podbuilding.template import scheduler_fields, volume_claims
from sandberth.kube.resources.constraints import constraints_of
from sandberth.kube.resources.podrequests import PodSpecError
from sandberth.kube.resources.pods import PodFacts

LOG = logging.getLogger(__name__)
_INTERVAL_SECONDS = 0.1
# After a round of preemption, pause for 19 times its CPU time, so that preemption uses at most 5 % of a core.
_PAUSE_FACTOR = 19
# One round of preemption considers at most this many unschedulable Pods. The same limit applies separately to Sandboxes
# that wait for a node, and to those that wait for quota.
_MAX_DEMANDS = 100
_SHORTAGE = re.compile("Insufficient |Too many pods|free ports")  # Matches kube-scheduler's messages about a shortage.
# Preemption stops making room for a Pod that stays unbound this long although a node has room for it. kube-scheduler
# retries within 10 s, so something else must block the Pod.
_BIND_SECONDS = 20.0
_IGNORE_SECONDS = 300.0
_QUOTA_LAG_SECONDS = 0.5  # A ResourceQuota's usage takes about this long to reflect a deleted Pod.
_QUOTA_KEPT_SECONDS = 5.0
# The operator deletes warm Pods at most this many times to free quota for one Sandbox. Deleting may not help: a second
# quota may be full, or the operator may not be allowed to read the quota's scopes.
_QUOTA_TRIES = 3


class WaitingSandboxes(Protocol):
    """The interface through which preemption sees and retries the Sandboxes that wait for a node or for quota."""

    def without_node(self) -> list[Demand]:
        """Return the requirements of the Sandboxes that wait for a node, in the order in which they get room."""

    def keep_from_pool(self, requirements: Requirements, node: Node) -> bool:
        """Keep a node from a new warm Pod if a waiting Sandbox needs the room. Return whether it was kept."""

    def over_quota(self, namespace: str, since_s: float) -> Iterator[tuple[str, str]]:
        """Yield the UID and error message of each waiting Sandbox that a quota has rejected since `since_s`."""

    def retry_without_node(self) -> None:
        """Retry the placement of the Sandboxes that wait for a node."""


@dataclass(slots=True)
class _Unschedulable:
    pod: PodFacts
    # The unschedulable Pod's resources and constraints, or None until it has been read from the API server.
    demand: Demand | None = None
    has_room_since_s: float = inf
    ignored_until_s: float = 0.0


class _QuotaTries(NamedTuple):
    rounds: int = 0  # How many times warm Pods were deleted to free quota for this Sandbox.
    message: str = ""  # The quota error for which warm Pods were last deleted.
    deleted_s: float = -inf

    def may_try_again(self, message: str, now_s: float) -> bool:
        """Return whether this quota error justifies another deletion.

        An unchanged message soon after a deletion probably means that Kubernetes has not recounted the quota yet.
        """
        is_repeated = message == self.message and now_s - self.deleted_s < _QUOTA_KEPT_SECONDS
        return self.rounds < _QUOTA_TRIES and not is_repeated


class Preemption:
    """Deletes warm Pods to make room for other Pods. `kept` has the UIDs of the nodes where that room is kept free."""

    def __init__(self, state: State, sandboxes: WaitingSandboxes) -> None:
        self.kept: set[str] = set()
        self._state = state
        self._sandboxes = sandboxes
        self.conflicts = Conflicts(state)
        self._unschedulable: dict[str, _Unschedulable] = {}
        self._quota_freed_s: dict[str, float] = {}
        # The spec of each ResourceQuota and the time when it was read, by namespace and name.
        self._quotas: dict[tuple[str, str], tuple[dict[str, Any], float]] = {}
        self._quota_tries: dict[str, _QuotaTries] = {}
        self._victims: set[str] = set()  # The UIDs of the warm Pods that the last round of preemption chose to delete.
        self._deleted: set[str] = set()  # The UIDs of preempted Pods that are still in the cache.
        self._deletes = asyncio.Semaphore(state.api.deletes.most)
        state.stores.pods.subscribe(self._handle_pod)

    def needs_quota(self, namespace: str) -> bool:
        """Return whether quota was just freed for a Sandbox of this namespace."""
        return self._state.now_s() - self._quota_freed_s.get(namespace, -inf) < _QUOTA_KEPT_SECONDS

    def keep_from_pool(self, requirements: Requirements, node: Node) -> bool:
        """Keep a node from a new warm Pod if a waiting Sandbox needs the room. Return whether it was kept."""
        return self._sandboxes.keep_from_pool(requirements, node)

    def _handle_pod(self, old: PodFacts | None, new: PodFacts | None) -> None:
        if new is not None and not new.node_name and not new.deleting and _SHORTAGE.search(new.unschedulable or ""):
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
                LOG.info("Warm Pods cannot give way: %s; retrying.", error)
                failures += 1
                pause = pause_after(error, failures, self._state.rng)

    async def _run_round(self) -> float:
        """Preempt one batch of warm Pods, and return the delay before the next batch."""
        state = self._state
        if not state.warm.pools and not state.warm.pods:
            self.kept = set()
            return 0.0
        due = (each for each in reversed(self._unschedulable.values()) if each.ignored_until_s <= state.now_s())
        waiting = list(islice(due, _MAX_DEMANDS))
        await asyncio.gather(*(self._read(each) for each in waiting if each.demand is None))
        others = [*await self.conflicts.choose_victims(), *await self._choose_for_quota()]
        began_s = time.process_time()
        self._deleted = {uid for uid in self._deleted if uid in state.warm.pods}
        unclaimed = (uid for uid in others if not state.warm.is_held(uid))
        victims = self._victims = {*self._plan_for_capacity(waiting), *unclaimed} - self._deleted
        pause = _PAUSE_FACTOR * (time.process_time() - began_s)
        for uid in victims:
            state.warm.discard(uid)
        await asyncio.gather(*map(self._delete, victims))
        return pause

    async def _delete(self, uid: str) -> None:
        """Delete a warm Pod without a grace period: nobody has used it, and many programs ignore SIGTERM."""
        async with self._deletes:
            pod = self._state.warm.pods.get(uid)
            if pod is not None and await self._state.api.delete_warm_pod(pod, at_once=True):
                self._deleted.add(uid)
                self._state.metrics.pool_preempted.inc()

    def is_deleting(self, uid: str) -> bool:
        return uid in self._victims or uid in self._deleted

    async def _read(self, waiting: _Unschedulable) -> None:
        """Read the constraints of a Pod, which the cache does not keep."""
        pod = waiting.pod
        spec = (await self._state.api.get(pod_path(pod.namespace, pod.name)) or {}).get("spec", {})
        volumes = await Validator(self._state).volumes(pod.namespace, volume_claims(spec))
        try:
            requirements = Requirements(ZERO, pod.requests, constraints=constraints_of(spec, volumes=volumes))
        except PodSpecError:
            waiting.ignored_until_s = inf
            return
        depends_on_pods = any(not field.startswith("volumes") for field in scheduler_fields(spec))
        priority = pod.priority if pod.owner_uid is None else inf
        waiting.demand = Demand(requirements, by_scheduler=True, on_every_node=depends_on_pods, priority=priority)

    def _plan_for_capacity(self, pods: list[_Unschedulable]) -> list[str]:
        state = self._state
        now_s = self._state.now_s()
        plan = Plan(state.fleet, state.flags.parameters, state.warm.discarded, self._priority_of, now_s=now_s)
        for demand in self._sandboxes.without_node()[-_MAX_DEMANDS:]:
            plan.add(demand)
        for each in reversed(pods):
            has_room = each.pod.uid in self._unschedulable and each.demand is not None and plan.add(each.demand)
            each.has_room_since_s = min(each.has_room_since_s, now_s) if has_room else inf
            if now_s - each.has_room_since_s > _BIND_SECONDS:
                each.has_room_since_s = inf
                each.ignored_until_s = now_s + _IGNORE_SECONDS
        self.kept = plan.kept
        return plan.victims

    def _priority_of(self, uid: str) -> int:
        pod = self._state.warm.pods.get(uid)
        return 0 if pod is None else pod.priority

    async def _choose_for_quota(self) -> list[str]:
        """Return the UIDs of the warm Pods whose deletion lets waiting Sandboxes fit into their quota."""
        warm = self._state.warm
        now_s = self._state.now_s()
        chosen = list[str]()
        self._quotas = {key: each for key, each in self._quotas.items() if now_s - each[1] < _QUOTA_KEPT_SECONDS}
        self._quota_freed_s = {name: at_s for name, at_s in self._quota_freed_s.items() if self.needs_quota(name)}
        tries = {uid: each for uid, each in self._quota_tries.items() if now_s - each.deleted_s < _IGNORE_SECONDS}
        self._quota_tries = tries
        untried = _QuotaTries()
        for namespace in list(warm.pools):
            since_s = self._quota_freed_s.get(namespace, now_s - _QUOTA_KEPT_SECONDS) + _QUOTA_LAG_SECONDS
            rejections = self._sandboxes.over_quota(namespace, since_s)
            due = ((uid, text) for uid, text in rejections if tries.get(uid, untried).may_try_again(text, now_s))
            messages = dict(islice(due, _MAX_DEMANDS))
            for name in set(map(quota_name, messages.values())) - {""}:
                spec = await self._read_quota(namespace, name)
                pods = [pod for pod in warm.pods.values() if pod.namespace == namespace and counts_warm_pod(spec, pod)]
                pods = [pod for pod in pods if not pod.terminal and not warm.is_held(pod.uid)]
                rejected = {uid: message for uid, message in messages.items() if quota_name(message) == name}
                if victims := quota_victims(rejected.values(), sorted(pods, key=is_ready)):
                    self._quota_freed_s[namespace] = now_s
                    for uid, message in rejected.items():
                        tries[uid] = _QuotaTries(tries.get(uid, untried).rounds + 1, message, now_s)
                    chosen += (pod.uid for pod in victims)
        return chosen

    async def _read_quota(self, namespace: str, name: str) -> dict[str, Any]:
        """Return the spec of a ResourceQuota. Without permission it is empty, so the quota seems to count every Pod."""
        if (namespace, name) not in self._quotas:
            try:
                quota = await self._state.api.get(quota_path(namespace, name))
            except ApiError as error:
                if error.status != HTTPStatus.FORBIDDEN:
                    raise
                quota = None
            self._quotas[namespace, name] = (quota or {}).get("spec") or {}, self._state.now_s()
        return self._quotas[namespace, name][0]
