"""Keeps the usage of all nodes and Pods in step with the ledger, whose listener it is."""

from contextlib import AbstractContextManager, nullcontext
from math import inf

from sandberth.core.accounting.account import Account
from sandberth.core.accounting.allocation import Allocation
from sandberth.core.nodes.report import Report
from sandberth.core.usage.history import Estimate, UsageHistories
from sandberth.core.usage.node import NodeUsage
from sandberth.core.usage.pod import PodUsage, Stage
from sandberth.core.usage.profiles import RESOURCES, Profile, Resource


class ClusterUsage:
    def __init__(self) -> None:
        self.histories = {resource: UsageHistories(resource) for resource in RESOURCES}
        self.measured_nodes: set[str] = set()  # Their UIDs.
        self.fresh_until_s = -inf  # After this time no node has a fresh measurement.
        self._nodes: dict[str, NodeUsage] = {}  # By name.
        self._pods: dict[Allocation, PodUsage] = {}  # Also those whose Node is unknown.

    def estimate(self, resource: Resource, profile: Profile) -> Estimate:
        """Return what one such Pod will use once it works."""
        return self.histories[resource].estimate(profile)

    def count_placement(self, profile: Profile) -> None:
        """Record that a Sandbox has got a node or a warm Pod, so its samples will soon test its estimate.

        One Sandbox may cross a ceiling for such a test (`is_untested` in `history.py`). Without this record, all
        similar ones could follow it before its first sample.
        """
        for histories in self.histories.values():
            histories.count_placement(profile)

    def undo_placement(self, reserved: Allocation) -> None:
        """Record that a reservation gets no Pod, and so tests no estimate.

        Only one Sandbox in five minutes may cross a ceiling to test an estimate. If a ResourceQuota rejects its Pod,
        nothing was tested, so the next try need not wait that long.
        """
        pod = self._pods.get(reserved)
        if pod is None or pod.warm:
            return
        for histories in self.histories.values():
            histories.undo_placement(pod.profile)

    def of_pod(self, allocation: Allocation) -> PodUsage | None:
        """Return a Pod's usage, even if the Pod is only planned, or None if it is part of the background."""
        if not allocation.is_placed:
            return None
        return self._pods.get(allocation) or PodUsage.unmeasured(allocation)

    # --- nodes and their reports ---

    def add_node(self, account: Account) -> NodeUsage:
        node = NodeUsage(account, self.histories)
        self._nodes[account.node_name] = node
        for allocation in account.allocations.values():
            if allocation in self._pods:
                node.add(self._pods[allocation])
        return node

    def forget_node(self, account: Account) -> None:
        del self._nodes[account.node_name]
        for histories in self.histories.values():
            histories.forget_node(account.node_uid)
        self.measured_nodes.discard(account.node_uid)
        if not self.measured_nodes:
            self.fresh_until_s = -inf

    def measure(self, node: NodeUsage, report: Report, now_s: float) -> None:
        if report.used is None:
            node.miss_measurement()
            return
        node.measure(report, report.used, now_s)
        self.measured_nodes.add(report.node_uid)
        self.fresh_until_s = max(self.fresh_until_s, now_s + report.usage_expires_after_seconds)

    # --- what the ledger tells ---

    def allocation_added(self, allocation: Allocation) -> None:
        if (pod := self.of_pod(allocation)) is not None:
            self._pods[allocation] = pod
            self._add_to_node(pod)

    def allocation_removed(self, allocation: Allocation) -> None:
        if (pod := self._pods.pop(allocation, None)) is not None:
            self._remove_from_node(pod, allocation.node_name)

    def allocation_moved(self, allocation: Allocation, former_node_name: str) -> None:
        if (pod := self._pods.get(allocation)) is not None:
            self._remove_from_node(pod, former_node_name)
            self._add_to_node(pod)

    def allocation_changed(self, allocation: Allocation) -> None:
        pod = self._pods.get(allocation)
        if pod is None:
            return
        if pod.warm and not allocation.warm:
            self.count_placement(pod.profile)
        with self._changing(pod):
            pod.follow_allocation()

    # --- warm Pods ---

    def warm_pod_runs(self, allocation: Allocation, now_s: float) -> None:
        self._pods[allocation].mark_running(now_s)

    def warm_pod_waits(self, allocation: Allocation) -> None:
        """Record that a Pod runs no program until it is claimed, and so does not grow."""
        pod = self._pods[allocation]
        with self._changing(pod):
            pod.stage = Stage.STEADY

    def hand_over(self, warm: PodUsage, claimed: Allocation) -> None:
        """Carry a warm Pod's measured usage over to the allocation that it has got by being claimed."""
        if (pod := self._pods.get(claimed)) is not None:
            with self._changing(pod):
                pod.inherit(warm)

    def _changing(self, pod: PodUsage) -> AbstractContextManager[None]:
        node = self._nodes.get(pod.allocation.node_name)
        return nullcontext() if node is None else node.changing(pod)

    def _add_to_node(self, pod: PodUsage) -> None:
        node = self._nodes.get(pod.allocation.node_name)
        if node is None:
            return
        for resource in RESOURCES:
            sample = node.breakdown(resource).samples.get(pod.key)
            if sample is not None:  # The report came before the Pod.
                pod.measured[resource] = sample
        node.add(pod)

    def _remove_from_node(self, pod: PodUsage, node_name: str) -> None:
        if (node := self._nodes.get(node_name)) is not None:
            node.remove(pod.key)
