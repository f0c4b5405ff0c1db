"""Takes a pool's idle Pods off spare nodes, so that those can run empty. The refill replaces them on needed nodes.

A replacement that landed on a spare node would be deleted in turn. So Pods leave only if their node stays spare with
the replacements counted, and a needed node has room.
"""

from sandberth.control.cache.cluster import State
from sandberth.control.pools.inventory import Inventory
from sandberth.control.pools.notes import PoolNotes
from sandberth.core.placement.bestofk import choose
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.spare import needed_nodes
from sandberth.kube.resources.pods import PodFacts

# The newest needed node becomes spare and needed again as the load fluctuates. Its Pods should not leave each time.
SPARE_FOR_SECONDS = 60.0
_BETWEEN_BATCHES_SECONDS = 10.0


def uids(state: State, requirements: Requirements) -> set[str]:
    """Return the UIDs of the nodes that are spare for one more warm Pod."""
    needed = needed_nodes(state.fleet, requirements, state.flags.parameters, state.now_s())
    return {node.facts.uid for node in needed.spare_nodes()}


def take_pods(
    state: State, requirements: Requirements, notes: PoolNotes, inventory: Inventory, unusable: frozenset[str]
) -> list[PodFacts]:
    """Remove and return a few ready Pods to replace, if the pool can afford it. It cannot use `unusable` nodes."""
    now_s = state.now_s()
    if now_s - notes.spare_nodes_drained_s < _BETWEEN_BATCHES_SECONDS:
        return []
    new_pods = inventory.missing + inventory.surge
    needed = needed_nodes(state.fleet, requirements, state.flags.parameters, now_s, count=new_pods)
    spare = {node.facts.name for node in needed.spare_nodes()}
    on_spare = [pod for pod in inventory.ready if pod.node_name in spare]
    notes.spare_since_s = {pod.uid: notes.spare_since_s.get(pod.uid, now_s) for pod in on_spare}
    due = [pod for pod in on_spare if now_s - notes.spare_since_s[pod.uid] >= SPARE_FOR_SECONDS]
    can_afford_it = notes.backoff.problem is None and len(inventory.ready) > inventory.wanted / 2
    if not due or not can_afford_it:
        return []
    choice = choose(state.request(requirements, unusable))
    if choice.chosen is None or choice.spare or choice.preferred:
        return []  # A replacement would get no node, a spare one, or the one that the template prefers.
    notes.spare_nodes_drained_s = now_s
    return inventory.take_ready(due[: inventory.surge])
