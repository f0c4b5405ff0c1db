"""Plans which warm Pods to delete, to make room for Sandboxes and Pods that found no node.

The plan works on copies of the accounts, so two demands never count on the same capacity.
"""

from collections.abc import Callable, Container
from dataclasses import dataclass, replace
from itertools import count
from math import inf

from sandberth.core.accounting.allocation import Allocation
from sandberth.core.placement.eligibility import rejection
from sandberth.core.placement.fit import Requirements, shortage
from sandberth.core.placement.fleet import Fleet, Node
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.rejections import OWN_RULES

_UNLIMITED_PERCENT = 10**9


@dataclass(frozen=True, slots=True)
class Demand:
    """Describes `count` equal Sandboxes or Pods that wait for capacity."""

    requirements: Requirements
    count: int = 1
    excluded: frozenset[str] = frozenset()  # The UIDs of the nodes that these Sandboxes or Pods must not use.
    # True for Pods that kube-scheduler places, to which overcommitment and NodeCapacity limits do not apply.
    by_scheduler: bool = False
    # True if the operator cannot tell which node kube-scheduler would accept, as with Pod affinity. Warm Pods are then
    # deleted to make room on every node where the waiting Pod could fit.
    on_every_node: bool = False
    # Only warm Pods up to this priority are preempted. It is infinite for Sandboxes, which may preempt any warm Pod.
    priority: float = inf


class PreemptionPlan:
    """Collects `victims`, the UIDs of warm Pods to delete, and `kept`, the UIDs of nodes that pools must not refill.

    `leaving` holds the UIDs of warm Pods that are being deleted anyway. They are chosen first. `priority_of` returns
    the priority of the warm Pod with a given UID. Those in `undeletable` are never chosen.
    """

    def __init__(
        self,
        fleet: Fleet,
        parameters: Parameters,
        leaving: Container[str | None] = (),
        priority_of: Callable[[str], int] = lambda _: 0,
        *,
        now_s: float,
        undeletable: Container[str] = (),
    ) -> None:
        self.victims: list[str] = []
        self.kept: set[str] = set()
        # Ignore the limit on how many Sandboxes may start on a node at once. It blocks a node only until some have
        # started, so it is no reason to preempt warm Pods.
        self._parameters = replace(parameters, starting_cap=None)
        self._leaving = leaving
        self._undeletable = undeletable
        self._priority_of = priority_of
        self._fleet = fleet
        self._now_s = now_s
        self._numbers = count()
        self._order: list[str] = []  # The UIDs of all nodes, sorted by `_rank` on first use.
        # Copies of nodes, by UID, as they will be after the planned preemptions and placements.
        self._planned: dict[str, Node] = {}
        # Copies of each node without its preemptible warm Pods, by node UID and then by the kind of preemptor.
        self._cleared: dict[str, dict[tuple[float, bool], Node]] = {}
        self._scheduler_views: dict[str, Node] = {}  # By UID.

    def add(self, demand: Demand) -> bool:
        """Plan room for waiting Sandboxes or Pods, in free capacity first. Return whether any of them gets a node."""
        if not self._order:
            self._order = sorted(self._fleet.nodes, key=self._rank)
        if demand.on_every_node:
            # This is a list, because `any` must not stop at the first node.
            assigned = [self._assign(uid, demand, may_evict=True) for uid in self._order]
            return any(assigned)
        left = demand.count
        for may_evict in (False, True):
            for uid in self._order:
                while left and self._assign(uid, demand, may_evict=may_evict):
                    left -= 1
        return left < demand.count

    def _rank(self, uid: str) -> tuple[int, float]:
        """Sort nodes whose warm Pods are being deleted anyway first, and then the least loaded nodes."""
        account = self._fleet.nodes[uid].account
        leaving_pods = 0
        if account.warm:
            leaving_pods = sum(each.gives_way for each in account.allocations.values() if each.pod_uid in self._leaving)
        active_cpu = account.held_cpu - account.score.warm_cpu
        load = active_cpu / max(1, account.allocatable.cpu_millicores)
        return -leaving_pods, load

    def _assign(self, uid: str, demand: Demand, *, may_evict: bool) -> bool:
        """Plan one of a demand's Sandboxes or Pods onto a node, and return whether it fits there."""
        node = self._planned.get(uid) or self._fleet.nodes[uid]
        if demand.by_scheduler:
            node = self._scheduler_view(node)
        if self._fits(node, demand):
            if uid not in self._planned:
                node = node.with_only(node.account.allocations.values())  # The real account must not change.
        elif may_evict and self._eviction_helps(node, demand):
            node = self._evict(node, demand)
        else:
            return False
        node.assume(self._new_allocation(node, demand))
        self._planned[uid] = node
        self._cleared.pop(uid, None)
        self._scheduler_views.pop(uid, None)
        self.kept.add(uid)
        return True

    def _scheduler_view(self, node: Node) -> Node:
        """Return a node without its kept room, because the waiting Pod may be the successor that it is kept for."""
        uid = node.facts.uid
        if uid not in self._scheduler_views:
            pods = [each for each in node.account.allocations.values() if not each.is_vacancy]
            has_vacancies = len(pods) < len(node.account.allocations)
            self._scheduler_views[uid] = node.with_only(pods) if has_vacancies else node
        return self._scheduler_views[uid]

    def _new_allocation(self, node: Node, demand: Demand) -> Allocation:
        overcommit_percent = node.overcommit_percent(self._parameters.overcommit_percent)
        requests = demand.requirements.requests_at(overcommit_percent)
        key = f"demand {next(self._numbers)}"
        attempt_id = None if demand.by_scheduler else key
        return Allocation(
            key,
            attempt_id,
            node.facts.name,
            demand.requirements.nominal,
            requests,
            starting=False,
            namespace=demand.requirements.namespace,
        )

    def _eviction_helps(self, node: Node, demand: Demand) -> bool:
        if not node.account.warm:
            return False
        return self._fits(self._without_warm(node, demand), demand)

    def _evict(self, node: Node, demand: Demand) -> Node:
        """Choose the victims on a node, and return a copy of it without them.

        Like kube-scheduler's preemption, this removes all candidates, and then puts back each one that leaves room.
        """
        result = self._without_warm(node, demand)
        warm = (each for each in node.account.allocations.values() if self._gives_way(each, demand))
        # The Pods most worth keeping go back first: running ones, then starting ones, then those leaving anyway.
        best_first = sorted(warm, key=lambda each: (each.pod_uid in self._leaving, each.starting))
        for allocation in best_first:
            result.assume(allocation)
            if not self._fits(result, demand):
                result.forget(allocation)
                self.victims.append(allocation.pod_uid or "")
        return result

    def _without_warm(self, node: Node, demand: Demand) -> Node:
        cleared = self._cleared.setdefault(node.facts.uid, {})
        preemptor = (demand.priority, demand.by_scheduler)
        if preemptor not in cleared:
            staying = (each for each in node.account.allocations.values() if not self._gives_way(each, demand))
            cleared[preemptor] = node.with_only(staying)
        return cleared[preemptor]

    def _gives_way(self, allocation: Allocation, demand: Demand) -> bool:
        uid = allocation.pod_uid
        if uid is None or uid in self._undeletable:
            return False
        return allocation.warm and self._priority_of(uid) <= demand.priority

    def _fits(self, node: Node, demand: Demand) -> bool:
        if demand.by_scheduler:
            return fits_by_requests(node, demand.requirements)
        return rejection(node, demand.requirements, demand.excluded, self._parameters, self._now_s) is None


def fits_by_requests(node: Node, requirements: Requirements) -> bool:
    """Return whether kube-scheduler would find room for a Pod on a node. It knows none of Sandberth's own limits."""
    is_open = node.unschedulable_reason is None or node.unschedulable_reason in OWN_RULES
    return (
        is_open
        and requirements.constraints.rejection(node.facts) is None
        and shortage(node, requirements, _UNLIMITED_PERCENT) is None
    )
