"""Defines the fields of a Node that matter for placement."""

from collections.abc import Mapping
from dataclasses import dataclass, field

_LEAVING_TAINTS = (
    "karpenter.sh/disrupted",
    "ToBeDeletedByClusterAutoscaler",
    "cloud.google.com/impending-node-termination",
)
_SYSTEM_TAINTS = ("node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master", "CriticalAddonsOnly")
# A node that is still starting has a taint with one of these keys or prefixes. Nobody should tolerate them.
_STARTING_TAINTS = (
    "karpenter.sh/unregistered",
    "node.cloudprovider.kubernetes.io/uninitialized",
    "startup-taint.cluster-autoscaler.kubernetes.io/",
    "ignore-taint.cluster-autoscaler.kubernetes.io/",
    "readiness.k8s.io/",
)
# Kubernetes sets these taints while a node is in a bad state. A Pod that tolerates them would fail there.
_CONDITION_TAINTS = ("node.kubernetes.io/", "node.cloudprovider.kubernetes.io/shutdown")


@dataclass(frozen=True, slots=True)
class Taint:
    """Describes one taint of a Node. Its `effect` is NoSchedule, PreferNoSchedule or NoExecute."""

    key: str
    value: str
    effect: str

    def __str__(self) -> str:
        """Write it as `kubectl taint` does."""
        value = f"={self.value}" if self.value else ""
        return f"{self.key}{value}:{self.effect}"

    @property
    def is_for_system_pods(self) -> bool:
        return self.key in _SYSTEM_TAINTS

    @property
    def marks_start(self) -> bool:
        """Whether it goes away once a new node's drivers run."""
        return self.key.startswith(_STARTING_TAINTS) or "/agent-not-ready" in self.key

    @property
    def is_lasting(self) -> bool:
        """Whether it stands neither for a node's start nor for a condition, such as a full disk."""
        return not self.marks_start and not self.key.startswith(_CONDITION_TAINTS)


@dataclass(frozen=True, slots=True)
class Allocatable:
    """Holds a Node's allocatable resources. A resource that the Node does not list is 0."""

    cpu_millicores: int = 0
    memory_bytes: int = 0
    ephemeral_storage_bytes: int = 0
    pods: int = 0
    extended: Mapping[str, int] = field(default_factory=dict)
    system_cpu_millicores: int = 0  # What the machine has beyond this, and reserves for the system.


@dataclass(frozen=True, slots=True)
class NodeFacts:
    uid: str
    name: str
    labels: Mapping[str, str]
    taints: tuple[Taint, ...]
    ready: bool
    cordoned: bool
    allocatable: Allocatable
    created_at: str = ""  # The API server's timestamp, which sorts as text.
    deleting: bool = False
    disk_bytes: int = 0  # Its capacity of ephemeral storage, which can be twice what is allocatable.

    @property
    def is_leaving(self) -> bool:
        return self.deleting or any(taint.key in _LEAVING_TAINTS for taint in self.taints)

    @property
    def hard_taints(self) -> list[Taint]:
        """Those that a Pod must tolerate."""
        return [taint for taint in self.taints if taint.effect != "PreferNoSchedule"]

    @property
    def is_dedicated(self) -> bool:
        """Whether an administrator has tainted it to set it aside for some workload."""
        taints = self.hard_taints
        return bool(taints) and all(taint.is_lasting and not taint.is_for_system_pods for taint in taints)

    @property
    def is_for_system_pods(self) -> bool:
        """Whether it has only the taints of a control plane, which are no reason for concern."""
        taints = self.hard_taints
        return bool(taints) and all(taint.is_for_system_pods for taint in taints)


@dataclass(frozen=True, slots=True)
class NodeSettings:
    """Holds what the administrator set in a NodeCapacity's spec. For a field that is None, the flags apply."""

    overcommit_percent: int | None = None
    max_sandboxes: int | None = None
    max_starting: int | None = None
    unschedulable: bool = False
