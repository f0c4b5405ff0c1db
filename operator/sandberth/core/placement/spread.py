"""Measures how evenly a cluster is loaded. The metrics, the dashboard and `sandberth top` all show this figure.

Placement cannot even out nodes that take different Sandboxes, such as a control plane and a dedicated pool. So each
node is compared only with those that have the same taints, and each such group weighs as much as it has Pods of ours.
"""

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable
from statistics import fmean
from typing import NamedTuple

from sandberth.core.evenness import coefficient_of_variation, max_over_mean
from sandberth.core.nodes.constraints import LINUX, OS_LABEL
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.parameters import Parameters


class Spread(NamedTuple):
    cv: float = 0.0
    max_over_mean: float = 1.0
    pods: int = 0  # How many we have placed on the compared nodes.


def cpu_spread(nodes: Iterable[Node], parameters: Parameters) -> Spread:
    """Compare the CPU that the nodes hold, as a share of their overcommitted capacity.

    Creates in progress do not count. Under a full quota, each retry would otherwise make the figure jump.
    """

    def held_share(node: Node) -> float:
        held = node.account.reconciled - node.account.optimistic.in_progress
        return held.cpu_millicores / node.overcommitted_cpu(parameters.overcommit_percent)

    return spread_of(nodes, parameters, held_share)


def spread_of(nodes: Iterable[Node], parameters: Parameters, load_of: Callable[[Node], float]) -> Spread:
    groups: dict[Hashable, list[Node]] = defaultdict(list)
    for node in nodes:
        if _is_compared(node, parameters):
            operating_system = node.facts.labels.get(OS_LABEL, LINUX)
            groups[frozenset(node.facts.taints), operating_system].append(node)

    weights = [sum(map(_created_pods, group)) for group in groups.values()]
    if not any(weights):
        return Spread()
    loads = [[load_of(node) for node in group] for group in groups.values()]
    return Spread(
        cv=fmean([coefficient_of_variation(each) for each in loads], weights),
        max_over_mean=fmean([max_over_mean(each) for each in loads], weights),
        pods=sum(weights),
    )


def _is_compared(node: Node, parameters: Parameters) -> bool:
    if node.unschedulable_reason is not None or node.settings.max_sandboxes == 0:
        return False
    may_be_empty_on_purpose = parameters.target_load_percent > 0 or node.health.is_failing
    return _created_pods(node) > 0 or not may_be_empty_on_purpose


def _created_pods(node: Node) -> int:
    return node.account.placed.pods - node.account.optimistic.creates_in_progress
