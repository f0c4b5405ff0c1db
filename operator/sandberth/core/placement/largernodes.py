"""Decides whether a Sandbox should pass over a node on which it would run out of memory even alone.

Too little CPU only slows a Sandbox down, which is better than waiting for a larger node that may never be free.
"""

from sandberth.core.placement.fit import Requirements, shortage
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.overcommitment import hidden_memory
from sandberth.core.placement.parameters import Parameters
from sandberth.core.usage.profiles import MEMORY, Profile

_MIN_LARGER_RATIO = 1.1  # Nodes of the same type differ a little in their memory.


def memory_left(node: Node, now_s: float) -> int:
    """Return the memory that other Pods leave to Sandboxes and warm Pods."""
    return max(0, node.facts.allocatable.memory_bytes - node.usage.memory_of_others(now_s))


def needs_larger_node(node: Node, requirements: Requirements, parameters: Parameters, now_s: float) -> bool:
    """Return whether the memory ceiling keeps a Sandbox off a node even after all Sandboxes there have ended."""
    expected = node.fleet.usage.estimate(MEMORY, requirements.profile).expected
    left = memory_left(node, now_s)
    if not parameters.has_ceiling(MEMORY) or expected <= left:
        return False
    # A Pod without requests uses 10Gi of a node's 16Gi, and the Sandbox reserves 8Gi. The fit check would reject it if
    # that Pod requested what it uses. No estimate is involved, so it waits even if there is no larger node.
    if requirements.profile.memory_bytes > left and hidden_memory(node, now_s):
        return True

    # An estimate may be wrong, so the Sandbox waits only if another node has more to offer.
    min_left = _MIN_LARGER_RATIO * left
    # Pods of 24Gi fill the large node. Unless the rest of their Job waits for them, it goes to a node of 16Gi, one by
    # one. But the Pod's own limit or size must exceed that node, or one heavy Pod without any would stop its namespace.
    may_exceed_node = requirements.profile.memory_limit_bytes > left
    waits_for_similar_on = requirements.offered_nodes if may_exceed_node else None
    # Equal nodes are judged as they are, because copying each of them for each empty one would take seconds.
    min_larger_bytes = _MIN_LARGER_RATIO * node.facts.allocatable.memory_bytes
    for peer in node.fleet.largest_first():
        peer_bytes = peer.facts.allocatable.memory_bytes
        if peer_bytes < min_left:
            break
        later = peer
        if peer_bytes >= min_larger_bytes and waits_for_similar_on and peer.facts.name in waits_for_similar_on:
            later = _cached_without_similar_pods(peer, requirements)
        if memory_left(later, now_s) >= min_left and _could_take(later, requirements, parameters, now_s):
            return True
    return False


def _cached_without_similar_pods(node: Node, requirements: Requirements) -> Node:
    """Copy a large node only once for all small ones. With a hundred of each, a decision would take seconds."""
    cache = requirements.without_similar_pods
    if cache is None:
        return _without_similar_pods(node, requirements.profile)
    if node.facts.uid not in cache:
        cache[node.facts.uid] = _without_similar_pods(node, requirements.profile)
    return cache[node.facts.uid]


def _without_similar_pods(node: Node, profile: Profile) -> Node:
    """Return a node as it is once similar plain Pods have ended. Others may be services that never end."""
    plain = (pod for pod in node.usage.pods.values() if pod.profile.is_plain)
    of_namespace = (pod for pod in plain if pod.profile.namespace == profile.namespace)
    similar = {pod.key for pod in of_namespace if pod.profile.size_class == profile.size_class}
    if not similar:
        return node
    return node.with_only(each for key, each in node.account.allocations.items() if key not in similar)


def _could_take(node: Node, requirements: Requirements, parameters: Parameters, now_s: float) -> bool:
    """Return whether a node would be open to the Sandbox once those on it have ended."""
    if node.health.fails_for_all or node.settings.max_sandboxes == 0:
        return False
    # A plain Pod's volume or anti-affinity may rule out the larger node, which only kube-scheduler knows.
    if requirements.offered_nodes is not None and node.facts.name not in requirements.offered_nodes:
        return False
    if node.usage.memory_of_others(now_s) > node.usage_ceiling(MEMORY, parameters):
        return False
    if requirements.constraints.rejection(node.facts) is not None:
        return False
    # Forty small nodes ask about forty large ones that hold only plain Pods, so a needless copy costs much.
    emptied = node.emptied() if node.account.sandboxes_and_warm_pods else node
    return shortage(emptied, requirements, node.overcommit_percent(parameters.overcommit_percent)) is None
