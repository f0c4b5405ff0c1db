"""Shows autoscalers the nodes that are closed to a waiting Pod by a ceiling or by `maxSandboxes`.

They judge by requests, and would see room there. So one of our Pods on each such node gets a label, to which unbound
Pods have an anti-affinity. Unlike a taint, that needs no permission to change Nodes, and keeps nobody else away.
"""

import asyncio
import logging
from math import inf

from sandberth.control.cache.cluster import State
from sandberth.control.telemetry.redaction import redact_error
from sandberth.core.nodes.constraints import Constraints
from sandberth.core.placement.eligibility import rejection
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.keys import NamespaceKeys, spec_key
from sandberth.core.placement.rejections import MARK_NODE_AS_FULL
from sandberth.kube import names
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.retries import at_least_retry_after
from sandberth.kube.podbuilding.admitted import as_admitted
from sandberth.kube.resources.constraints import constraints_of
from sandberth.kube.resources.poddecoding import convert_pod
from sandberth.kube.resources.pods import PodFacts

LOG = logging.getLogger(__name__)
# A node at its ceiling opens briefly whenever a Sandbox ends. The label stays this long, so that it does not flap.
HOLD_SECONDS = 30.0
_ROUND_SECONDS = 1.0
_PAUSE_FACTOR = 19  # The pause after a round, as a multiple of its CPU time.
_RETRY_SECONDS = 10.0
# A round checks every node against this many distinct requirements. A cycle has as many rounds as it takes for all.
_MAX_REQUIREMENTS_PER_ROUND = 64


class FullNodes:
    def __init__(self, state: State) -> None:
        self._state = state
        self._waiting: dict[str, Requirements] = {}  # Of the Pods that ask for a node, by UID.
        self._labelled: dict[str, PodFacts] = {}  # By UID.
        self._full_at_s: dict[str, float] = {}  # When each node was last found full, by name.
        self._unchecked: list[Requirements] = []  # In this cycle.
        self._cycle_began_s = -inf
        state.stores.pods.subscribe(self._handle_pod)

    async def run(self) -> None:
        while True:
            began_s = self._state.now_s()
            changes = self.plan()
            pause = max(_ROUND_SECONDS, _PAUSE_FACTOR * (self._state.now_s() - began_s))
            results = [await self._toggle_label(pod) for pod in changes]
            errors = [error for error in results if error is not None]
            if errors:
                LOG.warning("A full node cannot be marked, so an autoscaler may add none: %s", redact_error(errors[0]))
                pause = at_least_retry_after(_RETRY_SECONDS, errors[0])
            await asyncio.sleep(pause)

    def plan(self) -> list[PodFacts]:
        """Note which nodes are full now, and return the Pods that must gain or lose the label."""
        state = self._state
        self._update_full_nodes()
        namespaces = {requirements.namespace for requirements in self._waiting.values()}
        # A quota keeps the anti-affinity of these namespaces' Pods from selecting Pods in other namespaces.
        confined = {namespace for namespace in namespaces if not state.admission.allows_wide_affinity(namespace)}
        gaining: list[PodFacts] = []
        for name in self._full_at_s:
            if (node := state.fleet.by_name(name)) is not None:
                gaining.extend(pod for pod in self._pods_to_label(node, confined) if not pod.marks_full_node)
        losing = [pod for pod in self._labelled.values() if pod.node_name not in self._full_at_s]
        return gaining + losing

    def _update_full_nodes(self) -> None:
        state = self._state
        now_s = state.now_s()
        for pod in self._labelled.values():
            self._full_at_s.setdefault(pod.node_name, now_s)  # An earlier leader has marked it.
        if not self._unchecked:
            self._unchecked = self._distinct_requirements()
            self._cycle_began_s = now_s
        checked = self._unchecked[:_MAX_REQUIREMENTS_PER_ROUND]
        del self._unchecked[:_MAX_REQUIREMENTS_PER_ROUND]
        if checked:
            parameters = state.flags.parameters
            for node in state.fleet.nodes.values():
                reasons = (rejection(node, requirements, frozenset(), parameters, now_s) for requirements in checked)
                if any(reason in MARK_NODE_AS_FULL for reason in reasons):
                    self._full_at_s[node.facts.name] = now_s
        if not self._unchecked:  # Only a whole cycle shows that a node is open to all.
            self._full_at_s = {
                name: at_s
                for name, at_s in self._full_at_s.items()
                if at_s >= self._cycle_began_s or now_s - at_s < HOLD_SECONDS
            }

    def _distinct_requirements(self) -> list[Requirements]:
        by_key = {}
        for requirements in dict.fromkeys(self._waiting.values()):
            keys = NamespaceKeys(self._state.fleet, requirements, self._state.flags.parameters)
            by_key[spec_key(requirements), keys.key_of(requirements.namespace)] = requirements
        return list(by_key.values())

    def _pods_to_label(self, node: Node, confined: set[str]) -> list[PodFacts]:
        """Return one of the node's Pods from each confined namespace, or else one from any namespace."""
        best_last = sorted(self._our_pods_on(node), key=_suitability)
        if not best_last:
            return []
        by_confined_namespace: dict[str, list[PodFacts]] = {}
        for pod in best_last:
            if pod.namespace in confined:
                by_confined_namespace.setdefault(pod.namespace, []).append(pod)
        if by_confined_namespace:
            return [pods[-1] for pods in by_confined_namespace.values()]
        return [best_last[-1]]

    def _our_pods_on(self, node: Node) -> list[PodFacts]:
        pods = []
        for allocation in node.account.allocations.values():
            pod = self._state.stores.pods.get(allocation.pod_uid or "")
            if pod is None or not pod.attempt_id:
                continue
            if pod.bound and not pod.deleting:
                pods.append(pod)
        return pods

    async def _toggle_label(self, pod: PodFacts) -> ApiError | Unreachable | None:
        labels = {names.NODE_FULL_LABEL: None if pod.marks_full_node else "true"}
        try:
            changed = await self._state.api.patch_pod(pod, {"metadata": {"uid": pod.uid, "labels": labels}})
        except ApiError as error:
            return None if error.not_found else error
        except Unreachable as error:
            return error
        self._state.stores.pods.observe(convert_pod(changed), in_stream=False)
        return None

    def _handle_pod(self, old: PodFacts | None, new: PodFacts | None) -> None:
        if old is not None:
            self._waiting.pop(old.uid, None)
            self._labelled.pop(old.uid, None)
        if new is None or new.attempt_id is None:
            return
        if new.terminal or new.deleting:
            return
        if new.marks_full_node:
            self._labelled[new.uid] = new
        if new.unbound is not None and new.unbound.asks_for_node and new.full_node_term is not None:
            # An autoscaler goes by all of the Pod's tolerations, also by one that placement ignores.
            tolerating = Constraints(tolerations=constraints_of(new.unbound.node_rules).tolerations)
            requirements = Requirements(new.nominal, new.requests, constraints=tolerating, namespace=new.namespace)
            self._waiting[new.uid] = as_admitted(requirements, new)


def _suitability(pod: PodFacts) -> tuple[bool, bool]:
    """Rank a Pod that already has the label highest, and then a Sandbox's Pod above a warm one."""
    belongs_to_sandbox = pod.warm is None
    return pod.marks_full_node, belongs_to_sandbox
