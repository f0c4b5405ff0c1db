"""Describes a workload and its cluster, for `playing.py`. Memory is in Gi, CPU in millicores, and time in seconds."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from math import inf

from tests.support.virtualcluster import a_spec


def mebibytes(gibibytes):
    return f"{int(gibibytes * 1024)}Mi"


@dataclass(frozen=True)
class Kind:
    namespace: str = "team"
    memory: float = 0.5
    limit: float = 4
    uses: float = 2
    cpu: int = 1000
    uses_cpu: int = 100
    priority: str = ""
    ramp: float = 10  # How long it takes to reach its usage.
    image: str = "busybox"  # One with a priority ignores it.

    @property
    def spec(self):
        spec = a_spec(f"{self.cpu}m", mebibytes(self.memory), mebibytes(self.limit), self.priority)
        return spec if self.priority else spec | {"image": self.image, "command": ["work"]}


def one_size(memory, uses=1, namespace="ops", **fields):
    """Return a kind without a `memoryLimit`."""
    return Kind(namespace, memory, limit=memory, uses=min(uses, memory), **fields)


@dataclass(frozen=True)
class Job:
    name: str
    kind: Kind
    at: float
    life: float = inf
    preferred_node: str = ""


def batch(kind, count, *, at, gap=0, life=inf, name="job"):
    return [Job(f"{name}-{number}", kind, at + number * gap, life) for number in range(count)]


def teacher(kind):
    """Return a first job. Without its lesson a burst overfills its nodes, and losses are a matter of luck."""
    return Job(f"teacher-{kind.namespace}", kind, at=0, life=kind.ramp + 60)


@dataclass(frozen=True)
class Node:
    name: str
    memory: float = 16
    cpu: int = 8000
    foreign_memory: float = 0
    foreign_cpu: int = 0
    is_declared: bool = False  # Whether a Pod requests the foreign load.
    is_cordoned: bool = False
    failing_starts: float = 0
    reports_until: float = inf
    settings: dict = field(default_factory=dict)  # The spec of its NodeCapacity.
    at: float = 0


@dataclass(frozen=True)
class Pool:
    kind: Kind
    ready: int
    share: float = 0.005  # What a warm Pod uses, as a part of what a Sandbox does.
    start: str = "AtOnce"
    at: float = 0
    # What happens to it, by time: "renew", "scale", "evict", or a deletion with that value of `--cascade`.
    changes: dict = field(default_factory=dict)


@dataclass(frozen=True)
class World:
    nodes: Sequence[Node]
    jobs: Sequence[Job]
    pools: Sequence[Pool] = ()
    flags: dict = field(default_factory=dict)  # Those that differ from the installed ones.
    flag_changes: dict = field(default_factory=dict)  # By their time.
    restarts: Sequence[float] = ()
    reports_only_totals: bool = False
    start_seconds: float = 1
    grace_seconds: float = 0
    fault_rate: float = 0  # The share of writes that fail, or whose response is late or lost.
    scheduler_after: float | None = None
    seed: int = 0  # For the operator's choices, the API server's delays and the phases of the reports.
    min_seconds: float = 0
    patience: float = 600  # How long the run waits for starts after the last arrival.
