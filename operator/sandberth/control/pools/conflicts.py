"""Chooses the warm Pods that keep another Pod from being scheduled for a reason other than capacity.

Such reasons are anti-affinity, topology spread, volumes and devices. kube-scheduler does not say which Pods are in the
way, so one node is tried at a time, a few times for each Sandbox or Pod.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from math import inf
from typing import Any, NamedTuple

from sandberth.control.cache.cluster import State
from sandberth.control.cache.warmpods import CachedPool, ClearedNode
from sandberth.control.scheduling.neighbours import repelling_nodes
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.preemption import fits_by_requests
from sandberth.core.resources import ZERO
from sandberth.kube import names
from sandberth.kube.api.paths import pod_path
from sandberth.kube.podbuilding.building import pod_metadata
from sandberth.kube.podbuilding.template import scheduler_fields, volume_claims
from sandberth.kube.resources.constraints import constraints_of
from sandberth.kube.resources.podrequests import PodSpecError
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.podterms import anti_affinity_terms, spread_terms

# These phrases of kube-scheduler's messages mean that other Pods are in the way, or use up volumes or devices.
_NEIGHBOURS = re.compile("anti-affinity|topology spread")
_SCARCE = {"ephemeral volume": "ephemeral", "max volume count": "volumes", "cannot allocate": "resourceClaims"}
_EXCLUSIVE_VOLUME = "ReadWriteOncePod"
_CONFLICT = re.compile("|".join([_NEIGHBOURS.pattern, *_SCARCE, _EXCLUSIVE_VOLUME]))
_SETTLE_SECONDS = 3.0  # A new Pod is often unschedulable for a moment, for example until its volume exists.
_BIND_SECONDS = 20.0  # kube-scheduler retries a Pod within 10 s after another Pod has been deleted.
# If a Pod was blocked only by the anti-affinity of a Pod that is now deleted, kube-scheduler 1.34 may not retry it for
# over five minutes (kubernetes/kubernetes#134393). A Sandbox avoids that wait by replacing its Pod.
_ONE_SIDED = "existing pods anti-affinity"
_ONE_SIDED_BIND_SECONDS = 360.0
_TRIES = 4
_TRIES_FORGOTTEN_SECONDS = 600.0
_PODS_IN_A_ROUND = 10


@dataclass(slots=True)
class _Stuck:
    pod: PodFacts
    due_s: float


class _Pause(NamedTuple):
    pool_uids: set[str]
    until_s: float


class Conflicts:
    """Tracks the Pods that kube-scheduler cannot place because of other Pods."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._stuck: dict[str, _Stuck] = {}
        # Where and when warm Pods were deleted for each unschedulable Pod. The key is the UID of the Pod's Sandbox, or
        # the Pod's own UID if it has no Sandbox.
        self._tries: dict[str, list[tuple[str, float]]] = {}
        # Maps each unschedulable Pod to the pools that must not refill until that Pod is bound or a time limit passes.
        # The key is the UID of the Pod's Sandbox, so that a replacement Pod is covered too, or else the Pod's own UID.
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
            self._pauses.pop(new.owner_uid or new.uid, None)
        if new is None or new.bound or new.deleting:
            self._stuck.pop(old.uid if old is not None else "", None)
        elif new.uid in self._stuck:
            # Keep the latest version of the Pod, because kube-scheduler may now give another reason for not binding it.
            self._stuck[new.uid].pod = new
        elif _CONFLICT.search(new.unschedulable or ""):
            settle_seconds = min(_SETTLE_SECONDS, self._state.settings.unschedulable_after_seconds / 4)
            self._stuck[new.uid] = _Stuck(new, self._state.now_s() + settle_seconds)

    async def choose_victims(self) -> list[str]:
        """Return the UIDs of the warm Pods to delete now, and pause their pools. Raises ApiError or Unreachable."""
        now_s = self._state.now_s()
        victims = []
        self._tries = {key: each for key, each in self._tries.items() if now_s - each[-1][1] < _TRIES_FORGOTTEN_SECONDS}
        self._pauses = {key: each for key, each in self._pauses.items() if self._is_waiting(key)}
        self._state.warm.cleared = {key: node for key, node in self._state.warm.cleared.items() if key in self._pauses}
        for stuck in list(islice((each for each in self._stuck.values() if each.due_s <= now_s), _PODS_IN_A_ROUND)):
            pod = stuck.pod
            key = stuck.pod.owner_uid or stuck.pod.uid
            tried = self._tries.get(key, [])
            node_name = ""
            pods: list[PodFacts] = []
            if len(tried) < _TRIES:
                node_name, pods = await self._find(pod, [name for name, _ in tried])
            stuck.due_s = now_s + _BIND_SECONDS
            if pods and pod.uid in self._stuck:
                paused = {each.warm.pool_uid for each in pods if each.warm is not None}
                paused |= self._pauses[key].pool_uids if key in self._pauses else set()
                is_one_sided = _ONE_SIDED in (pod.unschedulable or "")
                self._pauses[key] = _Pause(paused, now_s + (_ONE_SIDED_BIND_SECONDS if is_one_sided else _BIND_SECONDS))
                if is_one_sided:
                    self._state.warm.cleared[key] = ClearedNode(node_name, pod.uid, tuple(each.uid for each in pods))
                self._tries[key] = [*tried, (node_name, now_s)]
                victims += [each.uid for each in pods]
        return victims

    async def _find(self, pod: PodFacts, tried: list[str]) -> tuple[str, list[PodFacts]]:
        """Return the node on which the fewest warm Pods are in a Pod's way, and those warm Pods."""
        state = self._state
        body = await state.api.get(pod_path(pod.namespace, pod.name))
        if body is None:
            return "", []
        spec = body["spec"]
        labels = body["metadata"].get("labels") or {}
        ruled_out = await repelling_nodes(state, anti_affinity_terms(spec.get("affinity"), pod.namespace, labels))
        # The warm Pods that block the unschedulable Pod through an anti-affinity or topology spread rule. They are
        # grouped by topology key, then by the value of that label on their node.
        by_domain: dict[str, dict[str, list[PodFacts]]] = {}
        users: list[PodFacts] = []  # The warm Pods that use a volume or device which the unschedulable Pod needs.
        for cached in (cached for pools in state.warm.pools.values() for cached in pools.values()):
            yielding = list(self._yielding(cached, pod))
            users += yielding if _shares_a_scarce_resource(cached, pod, spec) else []
            for key in _topology_keys(cached, pod, spec, labels):
                for warm in yielding:
                    if (node := state.fleet.by_name(warm.node_name)) is not None and key in node.facts.labels:
                        by_domain.setdefault(key, {}).setdefault(node.facts.labels[key], []).append(warm)

        def in_the_way(node: Node) -> list[PodFacts]:
            near = [each for key, pods in by_domain.items() for each in pods.get(node.facts.labels.get(key, ""), ())]
            return near or sorted(users, key=lambda each: each.node_name != node.facts.name)[: 2 ** len(tried)]

        nodes = [node for node in self._possible_nodes(pod, spec) if node.facts.uid not in ruled_out]
        options = ((node.facts.name, pods) for node in nodes if (pods := in_the_way(node)))
        return min(options, key=lambda option: (option[0] in tried, len(option[1])), default=("", []))

    def _yielding(self, cached: CachedPool, pod: PodFacts) -> Iterator[PodFacts]:
        """Yield a pool's Pods that give way to a Pod. For a new warm Pod, only the outdated Pods of its own pool do."""
        warm = self._state.warm
        priority = inf if pod.owner_uid is not None else pod.priority
        for each in warm.by_pool.get(cached.pool.uid, {}).values():
            if pod.warm is not None:
                gives_way = pod.warm.pool_uid == cached.pool.uid and each.uid in cached.outdated
            else:
                gives_way = each.priority <= priority
            if gives_way and not each.deleting and not each.terminal and not warm.is_held(each.uid):
                yield each

    def _possible_nodes(self, pod: PodFacts, spec: Mapping[str, Any]) -> Iterator[Node]:
        """Yield the nodes that could take a Pod if there were no warm Pods."""
        try:
            requirements = Requirements(ZERO, pod.requests, constraints=constraints_of(spec))
        except PodSpecError:
            return
        for node in self._state.fleet.nodes.values():
            if requirements.constraints.rejection(node.facts) is None:
                others = (each for each in node.account.allocations.values() if each.pod_uid != pod.uid)
                if fits_by_requests(node.with_only(each for each in others if not each.warm), requirements):
                    yield node


def _template_spec(cached: CachedPool) -> Mapping[str, Any]:
    template = cached.pool.spec.template.spec.pod_template
    return {} if template is None else template.spec


def _topology_keys(cached: CachedPool, pod: PodFacts, spec: Mapping[str, Any], labels: Mapping[str, str]) -> set[str]:
    """Return the topology keys of the rules, on either side, that keep a Pod apart from the Pods of a pool."""
    if not _NEIGHBOURS.search(pod.unschedulable or ""):
        return set()
    pool = cached.pool
    namespace = cached.pool.metadata.namespace
    given = pod_metadata(pool.sandbox)["labels"]
    warm_labels = {key: value for key, value in given.items() if not pool.spec.is_free(key)}
    warm_labels |= {names.POOL_LABEL: pool.name, names.WARM_LABEL: "", names.ATTEMPT_LABEL: ""}
    own = [
        *anti_affinity_terms(spec.get("affinity"), pod.namespace, labels),
        *spread_terms(spec, pod.namespace, labels),
    ]
    theirs = anti_affinity_terms(_template_spec(cached).get("affinity"), namespace, warm_labels)
    keys = {term.topology_key for term in own if term.selects(namespace, warm_labels)}
    keys |= {term.topology_key for term in theirs if term.selects(pod.namespace, labels)}
    # Outdated warm Pods may have scheduling rules that the pool's current template lacks. So if the unschedulable Pod
    # is itself a warm Pod and no known rule explains why, assume that it conflicts with warm Pods on the same node.
    return keys or ({"kubernetes.io/hostname"} if pod.warm is not None else set())


def _shares_a_scarce_resource(cached: CachedPool, pod: PodFacts, spec: Mapping[str, Any]) -> bool:
    """Return whether the Pods of a pool use the kind of volume or device that a Pod is waiting for."""
    message = pod.unschedulable or ""
    template = _template_spec(cached)
    is_same_namespace = cached.pool.metadata.namespace == pod.namespace
    if _EXCLUSIVE_VOLUME in message and is_same_namespace and set(volume_claims(spec)) & set(volume_claims(template)):
        return True
    fields = " ".join(scheduler_fields(template))
    # If a Pod waits for an ephemeral volume, deleting warm Pods helps only by freeing quota for its
    # PersistentVolumeClaim. A quota covers one namespace, so ignore the pools of other namespaces.
    kinds = (kind for phrase, kind in _SCARCE.items() if phrase in message)
    return any(kind in fields and (is_same_namespace or kind != "ephemeral") for kind in kinds)
