"""The shared state of one simulation run: the clock, the nodes, the operator replicas and the counters."""

from dataclasses import dataclass, field
from random import Random

from sandberth.core.accounting.modes import AccountingMode
from sandberth.lab.sim.clock import Clock
from sandberth.lab.sim.disk import Disk
from sandberth.lab.sim.distributions import MICROSECONDS
from sandberth.lab.sim.node import TrueNode
from sandberth.lab.sim.replica import Replica
from sandberth.lab.sim.settings import SimulationSettings
from sandberth.lab.sim.workload import stream


@dataclass(slots=True)
class Tally:
    """The counters of one run. `undercount` counts events after which the operator underestimated a node's load."""

    asked: int = 0
    waiting: int = 0  # The number of Sandboxes that fit on no node.
    # The number of Sandboxes that are placed, but whose Pod the simulated kubelet has not admitted yet.
    starting: int = 0
    ended: int = 0
    refused: int = 0
    failed: int = 0  # The number of Pods that were lost because their node failed.
    undercount: int = 0
    # The largest amount, in millicores, by which the simulated operator overestimated the CPU taken on a node.
    overcount_max: int = 0
    hits: int = 0
    misses: int = 0
    preempted: int = 0  # The number of warm Pods that were deleted to free capacity for a Sandbox.
    # In a simulation with a warm pool, maps each Sandbox's number to the time from its arrival to its first start.
    start_us: dict[int, int] = field(default_factory=dict)
    # The statistics on image pulls count only Sandboxes that arrive at or after the time `measure_after`.
    measured: int = 0
    pulls: int = 0
    # For each measured Sandbox that has started, the time from its arrival to its start.
    waits_us: list[int] = field(default_factory=list)


class World:
    """The state that all parts of one simulation run share."""

    def __init__(self, settings: SimulationSettings, mode: AccountingMode, run: int) -> None:
        self.settings = settings
        self.mode = mode
        self.run = run
        self.clock = Clock()
        self.tally = Tally()
        noise = self.stream("noise")
        self.nodes = [
            TrueNode(
                index,
                round(settings.node_cpu[index % len(settings.node_cpu)] * 1000),
                int(noise.random() * (settings.noise + 1)) * 1000,
                settings.overcommit,
                is_up=index == 0 or not settings.autoscaler,
            )
            for index in range(settings.nodes)
        ]
        pull_us = round(settings.pull_seconds * MICROSECONDS)
        self.disks = {node: Disk(self.clock, pull_us) for node in self.nodes if settings.images}
        parameters = settings.parameters(mode)
        self.replicas = [Replica(parameters, self.stream(f"replica {i}")) for i in range(settings.replicas)]

    def stream(self, name: str) -> Random:
        """Return this run's random generator for the named purpose."""
        return stream(self.settings.seed, self.run, name)

    def compare(self, node: TrueNode) -> None:
        """Record whether any operator replica underestimates or overestimates the CPU that the node's Pods need."""
        if not node.is_up:
            return
        now_s = self.clock.now_s
        for replica in self.replicas:
            counted = replica.accounted_cpu(node, now_s)
            if counted is None or counted == node.need_cpu:
                continue
            if counted < node.need_cpu:
                self.tally.undercount += 1
            elif counted - node.need_cpu > self.tally.overcount_max:
                self.tally.overcount_max = counted - node.need_cpu
