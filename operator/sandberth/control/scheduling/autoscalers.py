"""Asks node autoscalers for a node, and says when they will see no need for one.

An autoscaler judges by requests, so it sees room on a node that is full only by Sandberth's own rules. To show it such
nodes, `nodes/fullnodes.py` labels a Pod on each, and unbound Pods get an anti-affinity to that label: the full-node
term.
"""

from typing import Any

from sandberth.control.cache.cluster import State
from sandberth.core.errors import SandberthError
from sandberth.core.placement.ceilings import active_ceilings
from sandberth.core.placement.choice import NodeChoice
from sandberth.core.placement.eligibility import may_mark_node_as_full, rejection
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Fleet
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.preemption import fits_by_requests
from sandberth.core.placement.rejections import MARK_NODE_AS_FULL, WARN_OF_NO_SCALE_UP
from sandberth.kube.podbuilding.unbound import avoiding_full_nodes, looks_into_all_namespaces, unschedulable_patch
from sandberth.kube.resources.objects import utc
from sandberth.kube.resources.poddecoding import convert_pod
from sandberth.kube.resources.pods import PodFacts


def needs_full_node_term(state: State, requirements: Requirements) -> bool:
    """Return whether an unbound Pod needs the full-node term.

    Other Pods go without it, because a descheduler may later evict a Pod for violating it.
    """
    if state.settings.scheduler_after_seconds is None:
        return False
    return may_mark_node_as_full(state.fleet.nodes.values(), requirements, state.flags.parameters, state.now_s())


def ceilings_annotation(parameters: Parameters) -> str:
    """Describe the flags on which that answer depends, for an annotation of the Pod."""
    return ",".join(ceiling.resource.name for ceiling in active_ceilings(parameters))


def with_full_node_term(state: State, pod: dict[str, Any]) -> dict[str, Any]:
    """Return an unbound Pod that avoids the nodes which `nodes/fullnodes.py` marks."""
    namespace = pod["metadata"]["namespace"]
    return avoiding_full_nodes(pod, in_all_namespaces=state.admission.allows_wide_affinity(namespace))


async def learn_from_quota(state: State, pod: dict[str, Any]) -> None:
    """Find out whether a quota has rejected a Pod only because its full-node term spans all namespaces.

    The rejection does not name the quota's scope. The second dry run rules out that quota was freed meanwhile.
    """
    if not looks_into_all_namespaces(pod):
        return
    narrow = avoiding_full_nodes(pod, in_all_namespaces=False)
    if await _is_accepted(state, narrow) and not await _is_accepted(state, pod):
        state.admission.forbid_wide_affinity(pod["metadata"]["namespace"])


async def _is_accepted(state: State, pod: dict[str, Any]) -> bool:
    try:
        await state.api.dry_run_pod(pod)
    except SandberthError:
        return False
    return True


async def ask_for_node(state: State, pod: PodFacts) -> None:
    """Mark this version of an unbound Pod as unschedulable. Raises ApiError or Unreachable."""
    patch = unschedulable_patch(pod, utc(state.wall_s()))
    marked = convert_pod(await state.api.patch_pod_status(pod, patch))
    with state.suppress_requeue(pod.owner_uid or ""):
        state.stores.pods.observe(marked, in_stream=False)


def autoscaler_note(
    choice: NodeChoice,
    requirements: Requirements,
    excluded: frozenset[str],
    fleet: Fleet,
    *,
    parameters: Parameters,
    now_s: float,
    avoids_full_nodes: bool,
) -> str:
    """Return a note for a waiting Sandbox's message if an autoscaler, which judges by requests, sees room, or ""."""
    if WARN_OF_NO_SCALE_UP.isdisjoint(choice.rejected):
        return ""
    requests = requirements.requests_at(parameters.overcommit_percent)
    as_autoscaler_sees_it = Requirements(requests.size, requests, constraints=requirements.constraints)
    # Look for a node on which the autoscaler sees room, but which one of Sandberth's own rules rejects.
    for node in fleet.nodes.values():
        if not fits_by_requests(node, as_autoscaler_sees_it):
            continue
        why = rejection(node, requirements, excluded, parameters, now_s)
        if why not in WARN_OF_NO_SCALE_UP:
            continue
        has_pod_to_label = node.account.sandboxes + node.account.warm > 0
        if avoids_full_nodes and why in MARK_NODE_AS_FULL and has_pod_to_label:
            continue  # The full-node term shows the autoscaler that this node is closed.
        return (
            f"; an autoscaler may add no node, because the Pod's requests fit on {node.facts.name} "
            f"and only Sandberth's rule {why} keeps it off"
        )
    return ""
