"""Simulates node reports, the Nodes' lists of images, and node failures and recoveries."""

from sandberth.core.nodes.report import Report
from sandberth.lab.sim.distributions import MICROSECONDS
from sandberth.lab.sim.lifecycle import Lifecycle
from sandberth.lab.sim.node import SimulatedAttempt, TrueNode
from sandberth.lab.sim.world import World

# A pulled image appears in the Node's status up to 40 s late. The kubelet lists the node's images every 30 s, and
# updates the Node up to 10 s after that.
_LIST_IMAGES_US = 30 * MICROSECONDS
_NODE_UPDATE_US = 10 * MICROSECONDS


class NodeEvents:
    def __init__(self, world: World, lifecycle: Lifecycle) -> None:
        self._world = world
        self._clock = world.clock
        self._settings = world.settings
        self._lifecycle = lifecycle
        self._heartbeat = world.settings.heartbeat
        self._intervals = world.stream("heartbeats")
        self._losses = world.stream("report losses")
        self._delays = world.stream("report delays")

    def start(self) -> None:
        """Announce the nodes that are up, each with one report at the start, and schedule later events."""
        for node in self._world.nodes:
            if node.is_up:
                self._appear(node)
        heartbeat = self._heartbeat
        if heartbeat is not None and self._settings.heartbeat_phase == "sync":
            self._clock.after(heartbeat.draw(self._intervals), self._report_from_all)
        elif heartbeat is not None:
            for node in self._world.nodes:
                share = self._intervals.random()
                self._clock.after(round(share * heartbeat.draw(self._intervals)), self._report_from_one, node)
        for node in self._world.disks:
            self._clock.after(_LIST_IMAGES_US * node.index // self._settings.nodes, self._list_images, node)
        failures = self._world.stream("failures")
        healthy = list(self._world.nodes)
        for _ in range(min(self._settings.node_failures, len(healthy))):
            node = healthy.pop(int(failures.random() * len(healthy)))
            self._clock.at(round(failures.random() * self._settings.duration * MICROSECONDS), self._fail, node)

    # --- reports ---

    def _report_from_all(self, _: None) -> None:
        assert self._heartbeat is not None  # noqa: S101
        for node in self._world.nodes:
            self._send(node)
        self._clock.after(max(1, self._heartbeat.draw(self._intervals)), self._report_from_all)

    def _report_from_one(self, node: TrueNode) -> None:
        assert self._heartbeat is not None  # noqa: S101
        self._send(node)
        self._clock.after(max(1, self._heartbeat.draw(self._intervals)), self._report_from_one, node)

    def _send(self, node: TrueNode) -> None:
        is_lost = self._losses.random() < self._settings.report_loss
        delay_us = self._settings.report_delay.draw(self._delays)
        if node.is_up and not is_lost:
            self._clock.after(delay_us, self._arrive, (node, self._snapshot(node)))

    def _snapshot(self, node: TrueNode) -> Report:
        return node.report(self._settings.usage_ratio, self._settings.interval_seconds)

    def _arrive(self, message: tuple[TrueNode, Report]) -> None:
        node, report = message
        for replica in self._world.replicas:
            replica.fleet.accept_report(report, self._clock.now_s)
        if node.unseen_ends and report.node_uid == node.uid:
            self._lifecycle.listing_arrived(node, report.sandboxes or ())
        self._world.compare(node)

    def _list_images(self, node: TrueNode) -> None:
        images = self._world.replicas[0].fleet.images
        sizes = self._world.disks[node].listed()
        self._clock.after(_NODE_UPDATE_US, lambda _: images.set_listed(node.name, sizes))
        self._clock.after(_LIST_IMAGES_US, self._list_images, node)

    # --- failures ---

    def _appear(self, node: TrueNode) -> None:
        for replica in self._world.replicas:
            replica.node_appeared(node)
        self._arrive((node, self._snapshot(node)))

    def _fail(self, node: TrueNode) -> None:
        """Stop a node and all its sandboxes. The operator notices only after the failure detection delay."""
        node.is_up = False
        for attempt in node.assigned.values():
            self._lifecycle.lose(attempt)
        node.present = {}
        node.warm = {}
        node.sandbox_cpu = node.warm_cpu = 0
        self._clock.after(round(self._settings.failure_detection * MICROSECONDS), self._notice, node)

    def _notice(self, node: TrueNode) -> None:
        """Let the operator see that the Node is gone, and schedule a new Node of that name after the repair."""
        lost: list[SimulatedAttempt] = list(node.assigned.values())
        for replica in self._world.replicas:
            replica.node_vanished(node)
        node.assigned = {}
        node.unseen_ends = {}
        self._clock.after(round(self._settings.node_repair * MICROSECONDS), self.bring_up, node)
        self._lifecycle.node_lost(lost)
        if self._lifecycle.pool is not None:
            self._lifecycle.pool.node_lost(node)

    def bring_up(self, node: TrueNode) -> None:
        """Replace a node that is down with a new, empty Node of the same name."""
        node.created_us = self._clock.now_us
        node.incarnation += 1
        node.sequence = 0
        node.need_cpu = node.noise_millicores
        node.is_up = True
        self._appear(node)
