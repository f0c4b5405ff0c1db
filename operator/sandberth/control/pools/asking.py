"""Asks an autoscaler for the nodes that a pool lacks, with unbound warm Pods. `refill.py` binds them."""

import asyncio

from sandberth.control.cache.cluster import State
from sandberth.control.pools.inventory import Inventory
from sandberth.control.pools.notes import PoolNotes
from sandberth.control.pools.template import Template
from sandberth.control.scheduling.attempt import Attempts, OpenRequest
from sandberth.control.scheduling.autoscalers import ask_for_node, for_autoscalers, may_meet_full_nodes
from sandberth.core.nodes.constraints import ARCHITECTURE_LABEL, OS_LABEL, Constraints
from sandberth.core.nodes.facts import Allocatable, NodeFacts
from sandberth.kube.podbuilding import launcher
from sandberth.kube.podbuilding.template import scheduler_features
from sandberth.kube.podbuilding.unbound import as_unbound

_WRITES_AT_ONCE = 32


async def ask_for_nodes(state: State, template: Template, notes: PoolNotes, inventory: Inventory) -> None:
    """Mark a pool's unbound Pods, and add more to `notes.creates`. Raises ApiError or Unreachable."""
    after = state.settings.scheduler_after_seconds
    now_s = state.now_s()
    notes.lacks_nodes_since_s = min(notes.lacks_nodes_since_s, now_s)
    if after is None or now_s - notes.lacks_nodes_since_s < after or scheduler_features(template.pool.sandbox.spec):
        return
    if not await state.unbound.is_permitted():
        return
    needs_term = may_meet_full_nodes(state, template.requirements)
    if needs_term and not notes.avoids_full_nodes:
        for unbound in inventory.unbound:
            if unbound.full_node_term is None:
                state.warm.discard(unbound.uid)
    notes.avoids_full_nodes = needs_term
    unmarked = [pod for pod in inventory.bindable if pod.unbound is not None and not pod.unbound.asks_for_node]
    await asyncio.gather(*(ask_for_node(state, pod) for pod in unmarked[:_WRITES_AT_ONCE]))
    # Outdated and terminating Pods leave their room to their replacements.
    lacking = inventory.wanted - inventory.terminating
    lacking -= sum(map(len, (inventory.ready, inventory.starting, inventory.outdated, inventory.unbound)))
    allowance = state.unbound.allowance(template.pool.metadata.namespace, template.requirements.nominal)
    for _ in range(min(lacking, allowance, 1 if notes.backoff.rejections else _WRITES_AT_ONCE)):
        slot = notes.last_slot = template.next_slot(state, notes)
        node = _future_node(state, template)
        pod = as_unbound(template.build(state, notes, node, state.flags.best_of_k_max_overcommit), template.digest)
        pod["spec"]["nodeSelector"] = {**node.labels, **(pod["spec"].get("nodeSelector") or {})}
        if notes.avoids_full_nodes:
            pod = for_autoscalers(state, pod)
        notes.creates.append(Attempts(now_s, OpenRequest(slot, template.pool.attempt_id(slot), "", pod)))


def _future_node(state: State, template: Template) -> NodeFacts:
    """Return a node with the labels that the Pod must select. A launcher is built for one architecture."""
    constraints = template.requirements.constraints
    architecture = constraints.architecture
    if architecture is None and template.pool.spec.on_claim:
        allowed = [name for name in launcher.ARCHITECTURES if _allows(constraints, name)] or launcher.ARCHITECTURES
        present = {node.facts.labels.get(ARCHITECTURE_LABEL) for node in state.fleet.nodes.values()}
        architecture = next((name for name in allowed if name in present), allowed[0])
    labels = {ARCHITECTURE_LABEL: architecture, OS_LABEL: constraints.operating_system}
    return NodeFacts("", "", {key: value for key, value in labels.items() if value}, (), True, False, Allocatable())


def _allows(constraints: Constraints, architecture: str) -> bool:
    labels = {ARCHITECTURE_LABEL: architecture}
    return dict(constraints.node_selector).get(ARCHITECTURE_LABEL, architecture) == architecture and (
        constraints.affinity is None
        or any(
            all(each.holds(labels) for each in term.expressions if each.key == ARCHITECTURE_LABEL)
            for term in constraints.affinity
        )
    )
