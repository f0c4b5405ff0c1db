"""A simulated warm pool for the first sandbox size. It starts full, is refilled, and can be preempted.

A warm Pod takes as long to start as a cold sandbox. It holds capacity and uses no CPU.
"""

from collections import Counter
from collections.abc import Iterable
from itertools import count
from typing import NamedTuple

from sandberth.core.accounting.ledger import PodAllocation
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.preemption import Demand, PreemptionPlan
from sandberth.core.resources import Requests, Resources
from sandberth.lab.sim.node import GIB, TrueNode
from sandberth.lab.sim.world import World

# The simulator refills a pool with the same limits and delays as the real operator.
MAX_STARTING_PER_NODE = 4
_BATCH_US = 50_000
_NO_NODE_RETRY_US = 1_000_000


class WarmPod(NamedTuple):
    """A simulated warm Pod that no sandbox has claimed. `uid` is also its attempt ID in the ledger."""

    uid: str
    node: TrueNode
    pod: PodAllocation


class SimulatedPool:
    """The warm pool of a simulation run. It supports only one operator replica."""

    def __init__(self, world: World, size: int) -> None:
        self._world = world
        self._clock = world.clock
        self._settings = world.settings
        self._replica = world.replicas[0]
        self._ledger = world.replicas[0].ledger
        self._size = size
        self._cpu = round(world.settings.sandbox_cpu[0] * 1000)
        self._requirements = Requirements(
            Resources(self._cpu, GIB), Requests(self._cpu, GIB), divides_cpu=True, warm=True
        )
        self._latencies = world.stream("pool latencies")
        self._slots = count(1)
        self._pods: dict[str, WarmPod] = {}
        # Maps the UID of each warm Pod that is still starting to the UID of its node.
        self._starting: dict[str, str] = {}
        # The ready warm Pods, by node name and then by UID. Each node's oldest Pod comes first.
        self._ready: dict[str, dict[str, WarmPod]] = {}
        # The UIDs of the nodes that get no warm Pods, because their free capacity is reserved for waiting Sandboxes.
        self._kept: set[str] = set()
        self._refill_at_us: int | None = None

    def start(self) -> None:
        """Fill the pool with ready Pods, and send a report from each node that has one."""
        while len(self._pods) < self._size and (warm := self._place(())) is not None:
            self._run(warm)
            self._ready_seen(warm)
        for node in self._world.nodes:
            if node.warm:
                report = node.report(self._settings.usage_ratio, self._settings.interval_seconds)
                self._replica.fleet.accept_report(report, self._clock.now_s)

    def claim(self, requirements: Requirements) -> WarmPod | None:
        """Claim the oldest ready warm Pod on the best node, and count a pool hit or miss."""
        matches = requirements.nominal == self._requirements.nominal
        name = self._replica.choose_ready(self._ready, requirements, self._clock.now_s) if matches else None
        if name is None:
            self._world.tally.misses += 1
            return None
        self._world.tally.hits += 1
        warm = next(iter(self._ready[name].values()))
        self._ledger.set_warm(warm.uid, warm=False)
        self._remove(warm)
        return warm

    def preempt(self, demands: Iterable[Demand]) -> None:
        """Delete the warm Pods whose capacity waiting sandboxes need.

        The pool puts no new Pods on the nodes kept for those sandboxes until `preempt` is called again.
        """
        plan = PreemptionPlan(self._replica.fleet, self._settings.parameters(self._world.mode), now_s=self._clock.now_s)
        for demand in demands:
            plan.add(demand)
        self._kept = plan.kept
        self._world.tally.preempted += len(plan.victims)
        for uid in plan.victims:
            self._end(self._pods[uid])

    def node_lost(self, node: TrueNode) -> None:
        """Replace the warm Pods of a node after the operator has seen its deletion."""
        for warm in [each for each in self._pods.values() if each.node is node]:
            self._end(warm)

    def _end(self, warm: WarmPod) -> None:
        self._remove(warm)
        # The warm Pod still holds reserved node capacity if the request to create it has had no response yet.
        self._ledger.release(warm.uid)
        self._ledger.pod_ended(warm.uid, warm.uid, warm.node.name)
        warm.node.remove_warm(warm.uid)
        warm.node.need_cpu -= self._cpu
        self._world.compare(warm.node)

    def _remove(self, warm: WarmPod) -> None:
        del self._pods[warm.uid]
        if self._starting.pop(warm.uid, None) is None:
            del self._ready[warm.node.name][warm.uid]
            if not self._ready[warm.node.name]:
                del self._ready[warm.node.name]
        self._refill_within(_BATCH_US)

    # --- refilling ---

    def _refill_within(self, delay_us: int) -> None:
        at_us = self._clock.now_us + delay_us
        if self._refill_at_us is None or at_us < self._refill_at_us:
            self._refill_at_us = at_us
            self._clock.at(at_us, self._refill)

    def _refill(self, _: None) -> None:
        if self._refill_at_us != self._clock.now_us:
            # Ignore this refill timer, because `_refill_within` has since scheduled an earlier refill of the warm pool.
            return
        self._refill_at_us = None
        starting = Counter(self._starting.values())
        while len(self._pods) < self._size:
            warm = self._place(self._kept | {uid for uid, pods in starting.items() if pods >= MAX_STARTING_PER_NODE})
            if warm is None:
                self._refill_within(_NO_NODE_RETRY_US)
                return
            starting[warm.node.uid] += 1
            self._clock.after(self._settings.create_latency.draw(self._latencies), self._created, warm)
            self._world.compare(warm.node)

    def _place(self, excluded: Iterable[str]) -> WarmPod | None:
        uid = f"pool.{next(self._slots)}"
        requirements = self._requirements
        index = self._replica.choose(uid, requirements, frozenset(excluded), self._clock.now_s)
        if index is None:
            return None
        node = self._world.nodes[index]
        node.need_cpu += self._cpu
        pod = PodAllocation(
            uid, uid, node.name, requirements.nominal, requirements.requests_at(node.overcommit_percent)
        )
        self._pods[uid] = WarmPod(uid, node, pod)
        self._starting[uid] = node.uid
        return self._pods[uid]

    def _created(self, warm: WarmPod) -> None:
        if warm.uid in self._pods and warm.node.is_up:
            self._run(warm)
            self._world.compare(warm.node)
            watch = self._settings.exit_watch_delay
            self._clock.after(0 if watch is None else watch.draw(self._latencies), self._ready_seen, warm)

    def _run(self, warm: WarmPod) -> None:
        warm.node.warm[warm.uid] = warm.pod.nominal
        warm.node.warm_cpu += self._cpu
        self._ledger.create_answered(warm.pod, 1)

    def _ready_seen(self, warm: WarmPod) -> None:
        if self._starting.pop(warm.uid, None) is not None:
            self._ledger.pod_observed(warm.pod)
            self._ready.setdefault(warm.node.name, {})[warm.uid] = warm
            self._refill_within(_BATCH_US)
