"""Simulates an autoscaler that buys nodes for waiting Sandboxes and removes empty ones. It never evicts a Sandbox."""

from collections.abc import Callable
from typing import NamedTuple

from sandberth.lab.sim.distributions import MICROSECONDS
from sandberth.lab.sim.lifecycle import Lifecycle
from sandberth.lab.sim.node import TrueNode
from sandberth.lab.sim.world import World

SCAN_SECONDS = 10
BOOT_SECONDS = 60
EMPTY_SECONDS = 120


class Scan(NamedTuple):
    """Describes the cluster at one time. `nodes` includes booting ones, and loads are in units of a full node."""

    seconds: float
    nodes: int
    load: float
    busiest: float


class Autoscaler:
    """Keeps between one and all of a run's nodes up. `bring_up` makes a node appear."""

    def __init__(self, world: World, lifecycle: Lifecycle, bring_up: Callable[[TrueNode], None]) -> None:
        self._world = world
        self._clock = world.clock
        self._lifecycle = lifecycle
        self._bring_up = bring_up
        self._booting: set[TrueNode] = set()
        self.scans: list[Scan] = []  # Only those from `measure_after` on.

    def start(self) -> None:
        self._clock.at(0, self._scan)

    def _scan(self, _: None) -> None:
        self._buy()
        self._remove_empty()
        if self._clock.now_s >= (self._world.settings.measure_after or 0):
            loads = [node.allocated_cpu / node.full_cpu for node in self._world.nodes if node.is_up]
            self.scans.append(Scan(self._clock.now_s, len(loads) + len(self._booting), sum(loads), max(loads)))
        self._clock.after(SCAN_SECONDS * MICROSECONDS, self._scan)

    def _buy(self) -> None:
        lacking_cpu = self._lifecycle.waiting_cpu - sum(node.full_cpu - node.noise_millicores for node in self._booting)
        for node in self._world.nodes:
            if lacking_cpu > 0 and not node.is_up and node not in self._booting:
                lacking_cpu -= node.full_cpu - node.noise_millicores
                self._booting.add(node)
                self._clock.after(BOOT_SECONDS * MICROSECONDS, self._booted, node)

    def _booted(self, node: TrueNode) -> None:
        self._booting.remove(node)
        self._bring_up(node)

    def _remove_empty(self) -> None:
        since_us = self._clock.now_us - EMPTY_SECONDS * MICROSECONDS
        up = [node for node in self._world.nodes if node.is_up]
        empty = [node for node in up if not node.assigned and max(node.used_us, node.created_us) <= since_us]
        for node in empty[: len(up) - 1]:
            node.is_up = False
            for replica in self._world.replicas:
                replica.node_vanished(node)
