"""The filter of Best-of-K: decides whether one node can take a Sandbox."""

from collections.abc import Collection

from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.ceilings import ceiling_for_claim, ceiling_for_new_pod
from sandberth.core.placement.fit import Requirements, shortage
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.largernodes import needs_larger_node
from sandberth.core.placement.overcommitment import new_pod_overcommits_memory
from sandberth.core.placement.parameters import Parameters
from sandberth.core.usage.profiles import CPU, MEMORY


def rejection(
    node: Node, requirements: Requirements, excluded: frozenset[str], parameters: Parameters, now_s: float
) -> Rejection | None:
    """Return why `node` cannot take `requirements` now, or None if it is eligible."""
    if node.unschedulable_reason is not None:
        return node.unschedulable_reason
    if node.health.is_closed_to(requirements.namespace):
        return Rejection.STARTS_FAILING
    if excluded and node.facts.uid in excluded:
        return Rejection.EXCLUDED
    constraints = requirements.constraints
    if node.restricted or constraints.selective:
        mismatch = constraints.rejection(node.facts)
        if mismatch is not None:
            return mismatch
    # The cap on starts comes last, because it clears by itself, and so is no reason to ask for another node.
    return _lack_of_room(node, requirements, parameters, now_s) or _too_many_starting(node, parameters)


def _lack_of_room(node: Node, requirements: Requirements, parameters: Parameters, now_s: float) -> Rejection | None:
    why_full = _why_full(node, requirements, parameters)
    if why_full is None:
        ceiling = ceiling_for_new_pod(node, requirements, parameters, now_s)
        return None if ceiling is None else ceiling.rejection
    if not node.account.warm:
        return why_full
    # A node that only warm Pods fill is not really full, because the Sandbox could take the place of one. If a
    # ceiling forbids even that, it is the real reason.
    ceiling = ceiling_for_claim(node, requirements, parameters, now_s)
    if ceiling is not None and _why_full(node.without_warm_pods(), requirements, parameters) is None:
        return ceiling.rejection
    return why_full


def _why_full(node: Node, requirements: Requirements, parameters: Parameters) -> Rejection | None:
    if node.has_max_sandboxes_with_warm_pods():
        return Rejection.MAX_SANDBOXES
    return shortage(node, requirements, node.overcommit_percent(parameters.overcommit_percent))


def _too_many_starting(node: Node, parameters: Parameters) -> Rejection | None:
    cap = node.starting_cap(parameters)
    return Rejection.STARTING if cap is not None and node.account.starting >= cap else None


def may_mark_node_as_full(
    nodes: Collection[Node], requirements: Requirements, parameters: Parameters, now_s: float
) -> bool:
    """Return whether a node could reject a Sandbox for a reason that marks it as full (`rejections.py`)."""
    if any(node.settings.max_sandboxes is not None for node in nodes):
        return True
    if parameters.has_ceiling(CPU):
        return True
    if not parameters.has_ceiling(MEMORY):
        return False
    if requirements.requests.memory_burst_bytes > 0:
        return True
    return any(new_pod_overcommits_memory(node, requirements, now_s) for node in nodes)


def only_operator_may_place(
    nodes: Collection[Node], requirements: Requirements, parameters: Parameters, now_s: float
) -> bool:
    """Return whether a rule could apply that the optional scheduler would ignore."""
    if parameters.starting_cap is not None or may_mark_node_as_full(nodes, requirements, parameters, now_s):
        return True
    return any(_is_restricted(node, parameters) for node in nodes)


def _is_restricted(node: Node, parameters: Parameters) -> bool:
    """Return whether the operator may use less of a node than kube-scheduler would."""
    return node.settings.unschedulable or node.overcommit_percent(parameters.overcommit_percent) < 100


def admits(node: Node, requirements: Requirements) -> bool:
    """Return whether a node is schedulable and meets the constraints, whatever capacity it has left."""
    return node.unschedulable_reason is None and requirements.constraints.rejection(node.facts) is None


def can_ever_fit(
    node: Node, requirements: Requirements, excluded: frozenset[str], parameters: Parameters, now_s: float
) -> bool:
    """Return whether a Sandbox would fit a node if all Sandboxes and warm Pods there ended. Other Pods may stay."""
    if not admits(node, requirements):
        return False
    # A ceiling judges today's usage, which would fall once those Pods had ended.
    if rejection(node.emptied(), requirements, excluded, parameters.without_ceilings(), now_s) is not None:
        return False
    return not needs_larger_node(node, requirements, parameters, now_s)  # This comes last, as it may scan all nodes.


def admits_claim(node: Node, requirements: Requirements, parameters: Parameters, now_s: float) -> bool:
    """Return whether a Sandbox may take a warm Pod on a node, whose limits may have been lowered since the Pod came."""
    if not admits(node, requirements) or node.has_max_sandboxes():
        return False
    account = node.account
    cpu_without_warm_pods = account.held_cpu - account.score.warm_cpu
    cpu_after_claim = cpu_without_warm_pods + requirements.nominal.cpu_millicores
    if cpu_after_claim > node.overcommitted_cpu(parameters.overcommit_percent):
        return False
    return ceiling_for_claim(node, requirements, parameters, now_s) is None
