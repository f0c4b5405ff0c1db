"""Shows autoscalers the nodes that are closed to a waiting Pod by the memory ceiling or by `maxSandboxes`.

They judge by requests, and would see room there. So one of our Pods on each such node gets a label, to which unbound
Pods have an anti-affinity. Unlike a taint, that needs no right to change Nodes, and keeps nobody else away.
"""

import asyncio
import logging
from itertools import islice

from sandberth.control.cache.cluster import State
from sandberth.core.placement.eligibility import FULL_BY_OWN_RULES, rejection
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Node
from sandberth.kube import names
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.podbuilding.admitted import as_admitted
from sandberth.kube.resources.poddecoding import convert_pod
from sandberth.kube.resources.pods import PodFacts

LOG = logging.getLogger(__name__)
# A node at its ceiling opens briefly whenever a Sandbox ends. The label stays this long, so that it does not flap.
HOLD_SECONDS = 30.0
_ROUND_SECONDS = 1.0
_PAUSE_FACTOR = 19  # The pause after a round, as a multiple of its CPU time.
_RETRY_SECONDS = 10.0
_MAX_KINDS = 64


class FullNodes:
    def __init__(self, state: State) -> None:
        self._state = state
        self._waiting: dict[str, Requirements] = {}  # By the Pod's UID, like the next.
        self._labelled: dict[str, PodFacts] = {}
        self._full_at_s: dict[str, float] = {}
        state.stores.pods.subscribe(self._handle_pod)

    async def run(self) -> None:
        while True:
            began_s = self._state.now_s()
            changes = self.plan()
            pause = max(_ROUND_SECONDS, _PAUSE_FACTOR * (self._state.now_s() - began_s))
            errors = [error for pod in changes if (error := await self._toggle(pod))]
            if errors:
                LOG.warning("A full node cannot be marked, so an autoscaler may add none: %s", errors[0])
            await asyncio.sleep(_RETRY_SECONDS if errors else pause)

    def plan(self) -> list[PodFacts]:
        """Note which nodes are full now, and return the Pods that must gain or lose the label."""
        state = self._state
        now_s = self._state.now_s()
        kinds = list(islice(dict.fromkeys(self._waiting.values()), _MAX_KINDS))
        parameters = state.flags.parameters
        for pod in self._labelled.values():
            self._full_at_s.setdefault(pod.node_name, now_s)  # An earlier leader has marked it.
        for node in state.fleet.nodes.values() if kinds else ():
            if any(rejection(node, each, frozenset(), parameters, now_s) in FULL_BY_OWN_RULES for each in kinds):
                self._full_at_s[node.facts.name] = now_s
        self._full_at_s = {name: at_s for name, at_s in self._full_at_s.items() if now_s - at_s < HOLD_SECONDS}
        waiting = {each.namespace for each in self._waiting.values()}
        narrow = [namespace for namespace in waiting if not state.admission.allows_wide_affinity(namespace)]
        nodes = filter(None, map(state.fleet.by_name, self._full_at_s))
        gaining = [pod for node in nodes for pod in self._carriers(node, narrow) if not pod.marks_full_node]
        return [*gaining, *(pod for pod in self._labelled.values() if pod.node_name not in self._full_at_s)]

    def _carriers(self, node: Node, narrow: list[str]) -> list[PodFacts]:
        """Return one Pod, or one of each namespace whose quota keeps its Pods from looking into others."""
        pods = (self._state.stores.pods.get(each.pod_uid or "") for each in node.account.allocations.values())
        ours = [pod for pod in pods if pod is not None and pod.attempt_id and pod.bound and not pod.deleting]
        ours.sort(key=lambda pod: (pod.marks_full_node, pod.warm is None))
        return list({pod.namespace: pod for pod in ours if pod.namespace in narrow}.values()) or ours[-1:]

    async def _toggle(self, pod: PodFacts) -> ApiError | Unreachable | None:
        labels = {names.NODE_FULL_LABEL: None if pod.marks_full_node else "true"}
        try:
            changed = await self._state.api.patch_pod(pod, {"metadata": {"uid": pod.uid, "labels": labels}})
        except (ApiError, Unreachable) as error:
            return None if isinstance(error, ApiError) and error.not_found else error
        self._state.stores.pods.observe(convert_pod(changed), in_stream=False)
        return None

    def _handle_pod(self, old: PodFacts | None, new: PodFacts | None) -> None:
        if old is not None:
            self._waiting.pop(old.uid, None)
            self._labelled.pop(old.uid, None)
        if new is None or new.attempt_id is None or new.terminal or new.deleting:
            return
        if new.marks_full_node:
            self._labelled[new.uid] = new
        if new.unbound is not None and new.unbound.asks_for_node and new.full_node_term is not None:
            self._waiting[new.uid] = as_admitted(Requirements(new.nominal, new.requests, namespace=new.namespace), new)
