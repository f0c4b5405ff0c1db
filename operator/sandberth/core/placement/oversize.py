"""Finds out whether a Sandbox is too large for every node that suits it, so that its message can say so.

Each change of that message costs a write. So the answer depends only on what lasts: the nodes' allocatable amounts,
labels, lasting taints and system Pods. It ignores their other Pods, and whether they are cordoned or ready.
"""

from collections.abc import Hashable
from dataclasses import replace

from sandberth.core.accounting.allocation import Allocation
from sandberth.core.nodes.constraints import Constraints, Rejection
from sandberth.core.placement.fit import Requirements, shortage
from sandberth.core.placement.fleet import Fleet, Node
from sandberth.core.placement.parameters import Parameters

SIZE_BY_REJECTION = {
    Rejection.OVERCOMMIT: "CPU",
    Rejection.CPU: "CPU",
    Rejection.MEMORY: "memory",
    Rejection.EPHEMERAL_STORAGE: "ephemeral storage",
}
_MAX_CACHED = 500  # Each Sandbox with a local volume has constraints of its own.


def oversized_resources(fleet: Fleet, requirements: Requirements, parameters: Parameters) -> list[str]:
    """Return what the suitable nodes have too little of, even when empty. It is nothing if one is large enough."""
    lacking = set()
    for node in _empty_nodes(fleet, requirements.constraints):
        offered = node.facts.allocatable.extended
        scarce = [name for name, amount in requirements.requests.extended if amount > offered.get(name, 0)]
        if not all(offered.get(name) for name in scarce):
            continue  # A node without GPUs suits no Sandbox that needs one, however little that requests.
        why = shortage(node, requirements, node.overcommit_percent(parameters.overcommit_percent))
        if scarce:
            lacking.update(scarce)
        elif why in SIZE_BY_REJECTION:
            lacking.add(SIZE_BY_REJECTION[why])
        else:
            return []
    return sorted(lacking)


def _empty_nodes(fleet: Fleet, constraints: Constraints) -> list[Node]:
    """Return copies of the suitable nodes that count, with only their system Pods, and the most memory first.

    In a full cluster every retry asks for these, so they are cached until a node or a system Pod changes.
    """
    cached = fleet.empty_nodes.get(constraints)
    if cached is not None:
        return cached
    # Nodes of one type differ a little in their memory, and only the one with the most matters.
    by_type: dict[Hashable, Node] = {}
    for node in sorted(fleet.nodes.values(), key=_usable_memory_bytes, reverse=True):
        allocatable = node.facts.allocatable
        usable_cpu = allocatable.cpu_millicores - sum(each.requests.cpu_millicores for each in _system_pods(node))
        devices = frozenset(allocatable.extended.items())
        node_type = (usable_cpu, node.settings.overcommit_percent, allocatable.ephemeral_storage_bytes, devices)
        if node_type not in by_type and _suits(node, constraints):
            by_type[node_type] = node
    copies = [node.with_only(_system_pods(node)) for node in by_type.values()]
    if len(fleet.empty_nodes) >= _MAX_CACHED:
        fleet.empty_nodes.clear()
    fleet.empty_nodes[constraints] = copies
    return copies


def _system_pods(node: Node) -> list[Allocation]:
    return [each for each in node.account.allocations.values() if each.is_system_pod]


def _usable_memory_bytes(node: Node) -> int:
    return node.facts.allocatable.memory_bytes - sum(each.requests.memory_bytes for each in _system_pods(node))


def _suits(node: Node, constraints: Constraints) -> bool:
    facts = node.facts
    if facts.allocatable.cpu_millicores <= 0:
        return False  # Its kubelet has not said how large it is.
    if facts.taints:  # Kubernetes also taints a node for as long as it is cordoned or not ready.
        facts = replace(facts, taints=tuple(taint for taint in facts.taints if taint.is_lasting))
    return constraints.rejection(facts) is None
