"""The real state of a simulated node, which the simulated operator cannot read, and the node's reports."""

from dataclasses import dataclass, field

from sandberth.core.accounting.ledger import PodAllocation
from sandberth.core.nodes.facts import Allocatable, NodeFacts
from sandberth.core.nodes.images import ImageUse
from sandberth.core.nodes.report import Report
from sandberth.core.resources import ZERO, Requests, Resources
from sandberth.lab.sim.workload import SandboxRequest

GIB = 1024**3
MANY_PODS = 1_000_000


@dataclass(slots=True, eq=False)
class SimulatedAttempt:
    """One try to run a sandbox on a node, with the Pod's real state and what the operator has seen of it."""

    attempt_id: str
    number: int
    request: SandboxRequest
    owner: int  # The index of the operator replica that chose the node.
    node: TrueNode
    node_uid: str
    pod: PodAllocation
    answer_us: int = 0
    present: bool = False  # Whether the simulated kubelet has admitted the Pod, which now runs or waits for its image.
    lost: bool = False  # Whether the Pod's node has failed.
    refused: bool = False  # Whether the simulated kubelet rejected the Pod.
    answered: bool = False
    # Whether the operator saw the Node's deletion while the request to create the Pod was still unanswered.
    orphaned: bool = False
    deleting: bool = False
    running_seen: bool = False
    end_seen: bool = False
    # The earliest time at which the simulated watch may deliver the Pod's next event, so that events stay in order.
    shown_at_us: int = 0
    image_use: ImageUse | None = None  # The Pod's entry in the operator's record of which nodes have which images.


@dataclass(slots=True, eq=False)
class TrueNode:
    """The real state of one node. `need_cpu` counts its running Pods and those still being created, in millicores."""

    index: int
    cpu_millicores: int
    noise_millicores: int
    overcommit_percent: int
    incarnation: int = 1
    sequence: int = 0
    is_up: bool = True
    created_us: int = 0
    used_us: int = 0  # When a Pod last left the node.
    sandbox_cpu: int = 0
    # The part of `sandbox_cpu` that is idle, because it belongs to Pods that still wait for their image.
    pulling_cpu: int = 0
    need_cpu: int = 0
    warm_cpu: int = 0
    # The resources of each warm Pod that runs on the simulated node.
    warm: dict[str, Resources] = field(default_factory=dict)
    present: dict[str, Resources] = field(default_factory=dict)
    # The attempts whose Pod is running on the simulated node or may still be created there.
    assigned: dict[str, SimulatedAttempt] = field(default_factory=dict)
    unseen_ends: dict[str, SimulatedAttempt] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.need_cpu = self.noise_millicores

    @property
    def name(self) -> str:
        """The node's name, which does not change when the node fails and returns."""
        return f"node-{self.index}"

    @property
    def uid(self) -> str:
        """The UID of the Node object, which changes after each failure."""
        return f"{self.name}/{self.incarnation}"

    @property
    def allocated_cpu(self) -> int:
        """The CPU that all running Pods have allocated on the node, in millicores."""
        return self.noise_millicores + self.sandbox_cpu + self.warm_cpu

    @property
    def full_cpu(self) -> float:
        """The allocated CPU at which the node is full, in millicores."""
        return self.cpu_millicores * self.overcommit_percent / 100

    @property
    def allocated_fraction(self) -> float:
        """The allocated fraction of the node's CPU, which exceeds 1 if the node is overcommitted."""
        return self.allocated_cpu / self.cpu_millicores

    @property
    def facts(self) -> NodeFacts:
        """The Node as the operator sees it. Its memory and Pod limits are so large that only CPU can run out."""
        memory = self.cpu_millicores * self.overcommit_percent * GIB
        allocatable = Allocatable(self.cpu_millicores, memory, 0, MANY_PODS)
        return NodeFacts(
            self.uid, self.name, {}, (), True, False, allocatable, f"{self.created_us:020}/{self.index:06}"
        )

    @property
    def foreign_pod(self) -> PodAllocation | None:
        """The Pod that represents the node's background load, or None if the node has no such load."""
        if not self.noise_millicores:
            return None
        size = Resources(self.noise_millicores, 0)
        return PodAllocation(f"noise/{self.uid}", None, self.name, size, Requests(size.cpu_millicores))

    def remove_warm(self, uid: str) -> None:
        """Remove a warm Pod from this simulated node. Do nothing if the Pod is not running on it."""
        self.warm_cpu -= self.warm.pop(uid, ZERO).cpu_millicores

    def has_room(self, millicores: int) -> bool:
        """Return whether the node's kubelet would admit a Pod of this CPU size."""
        total = self.allocated_cpu + millicores
        return total * 100 <= self.overcommit_percent * self.cpu_millicores

    def report(self, usage_ratio: float, interval_seconds: float) -> Report:
        """Return the node's next report, in which background Pods count as allocated but use no CPU."""
        self.sequence += 1
        return Report(
            history=f"capacity/{self.uid}",
            epoch=1,
            sequence=self.sequence,
            node_uid=self.uid,
            interval_seconds=interval_seconds,
            allocated=Resources(self.allocated_cpu, (len(self.present) + len(self.warm)) * GIB),
            used=Resources(round(usage_ratio * (self.sandbox_cpu - self.pulling_cpu)), len(self.present) * GIB),
            sandboxes=self.present | self.warm,
        )
