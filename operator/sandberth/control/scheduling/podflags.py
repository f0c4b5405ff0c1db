"""Finds the unbound and warm Pods that today's flags would make different.

A Pod's annotations name the flags that it was built with. Its spec alone would not do, because admission may have
changed that. A stored Pod from 0.7.0 or earlier lacks them, and stays.
"""

from sandberth.control.cache.cluster import State
from sandberth.control.scheduling.autoscalers import ceilings_annotation, needs_full_node_term
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Node
from sandberth.kube.resources.pods import PodFacts


def has_outdated_flags(state: State, pod: PodFacts, requirements: Requirements) -> bool:
    node = state.fleet.by_name(pod.node_name)
    return needs_another_request(state, pod, requirements, node) or _has_outdated_term(state, pod, requirements)


def needs_another_request(state: State, pod: PodFacts, requirements: Requirements, node: Node | None) -> bool:
    """Return whether a Pod's CPU request differs from that of a new one on this node, or without a node."""
    if pod.overcommit_percent is None:
        return False
    percent = state.flags.best_of_k_max_overcommit
    if node is not None:
        percent = node.overcommit_percent(percent)
    return requirements.cpu_request_at(pod.overcommit_percent) != requirements.cpu_request_at(percent)


def _has_outdated_term(state: State, pod: PodFacts, requirements: Requirements) -> bool:
    if pod.unbound is None or pod.unbound.ceilings in {None, ceilings_annotation(state.flags.parameters)}:
        return False
    has_term = pod.full_node_term is not None
    return has_term != needs_full_node_term(state, requirements)
