"""Takes a pool's Pods off nodes at their memory ceiling, where nobody can claim them. The refill replaces them."""

from sandberth.control.cache.cluster import State
from sandberth.control.pools.inventory import Inventory
from sandberth.control.pools.memory import PoolMemory
from sandberth.core.placement.bestofk import choose
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.pressure import exceeds_ceiling
from sandberth.kube.resources.pods import PodFacts

_PATIENCE_SECONDS = 30.0


def take_pods(
    state: State, requirements: Requirements, memory: PoolMemory, inventory: Inventory, unusable: frozenset[str]
) -> list[PodFacts]:
    """Remove and return a few such Pods, if the last ones have been replaced and another node has room."""
    parameters, now_s = state.flags.parameters, state.now_s()
    nodes = filter(None, map(state.fleet.by_name, {pod.node_name for pod in inventory.ready}))
    closed = (
        node.facts.name for node in nodes if exceeds_ceiling(node, requirements, parameters, now_s, adds_pod=False)
    )
    since = memory.at_ceiling_since_s = {name: memory.at_ceiling_since_s.get(name, now_s) for name in closed}
    due = [pod for pod in inventory.ready if now_s - since.get(pod.node_name, now_s) >= _PATIENCE_SECONDS]
    if not due or inventory.missing or choose(state.request(requirements, unusable)).chosen is None:
        return []
    return inventory.take_ready(due[: inventory.surge])
