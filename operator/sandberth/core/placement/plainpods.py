"""Decides which of the nodes that kube-scheduler offers are closed to a plain Pod, if the ceilings apply to it.

kube-scheduler has checked that the Pod fits by its requests. Three rules remain, in this order:

1. Starts fail on the node.
2. The node is at a ceiling, by the same check as for a Sandbox.
3. A waiting Pod of higher priority could take the node now.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.ceilings import ceiling_for_new_pod
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Fleet
from sandberth.core.placement.parameters import Parameters


@dataclass(frozen=True, slots=True)
class PlainPod:
    """Holds what the rules know of a Pod. Equal ones meet the same ceilings, so one can stand for the others."""

    requirements: Requirements
    priority: int
    workload: int = field(compare=False)

    @property
    def node_names(self) -> frozenset[str]:
        return self.requirements.offered_nodes or frozenset()


def closed_nodes(
    fleet: Fleet, pod: PlainPod, waiters: Iterable[PlainPod], parameters: Parameters, now_s: float
) -> dict[str, Rejection]:
    """Return why offered nodes cannot take a Pod, by their names. A node that the fleet does not know is open."""
    # A failing node stays empty. In a full cluster it would be the only one below the ceilings, and get every Pod.
    healthy = _healthy_nodes(fleet, pod, now_s)
    closed = {name: Rejection.STARTS_FAILING for name in pod.node_names if name not in healthy}

    below_ceilings = []
    requirements = pod.requirements.for_one_decision()
    for node in fleet.by_names(healthy):
        ceiling = ceiling_for_new_pod(node, requirements, parameters, now_s)
        if ceiling is None:
            below_ceilings.append(node)
        else:
            closed[node.facts.name] = ceiling.rejection

    # When a report makes room, kube-scheduler learns nothing of it, and an urgent Pod sleeps until it is woken. A new
    # Pod of low priority would take that room first.
    for waiter in waiters:
        if waiter.priority <= pod.priority or not below_ceilings:
            continue
        usable = _healthy_nodes(fleet, waiter, now_s)
        of_waiter = waiter.requirements.for_one_decision()
        for node in below_ceilings:
            name = node.facts.name
            if name in usable and ceiling_for_new_pod(node, of_waiter, parameters, now_s) is None:
                closed[name] = Rejection.KEPT
        below_ceilings = [node for node in below_ceilings if node.facts.name not in closed]
    return closed


def _healthy_nodes(fleet: Fleet, pod: PlainPod, now_s: float) -> Collection[str]:
    return without_failing_nodes(fleet, pod.node_names, pod.requirements.namespace, pod.workload, now_s)


def without_failing_nodes(
    fleet: Fleet, offered: Collection[str], namespace: str, workload: int, now_s: float
) -> Collection[str]:
    """Return the offered nodes without those on which a Pod would fail to start, unless that leaves none.

    A plain Pod that fails is not moved. So the next Pod of its workload must go to another node, where a successful
    start can confirm that the first node is at fault.
    """
    names = dict.fromkeys(offered)  # This serves as an ordered set.
    failing = [health.node_uid for health in fleet.starts.failing() if health.is_closed_to(namespace)]
    failed_before = [health.node_uid for health in fleet.starts.failed_on(workload, now_s)]
    for node_uid in failing + failed_before:
        if (node := fleet.nodes.get(node_uid)) is not None:
            names.pop(node.facts.name, None)
    return names or dict.fromkeys(offered)
