"""Benchmark parameters. Standard library only, because `--help` imports this."""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import Any

SANDBOX_TARGET = "sandbox"
POD_TARGET = "pod"
SCORED_POD_TARGET = "scored-pod"
WARM_TARGET = "warm"


class Arrivals(StrEnum):
    """How the times of an open loop are drawn."""

    EVEN = "even"
    POISSON = "poisson"


@dataclass(frozen=True, slots=True)
class Parameters:
    """One benchmark: every target in turn, `repeat` times."""

    targets: tuple[str, ...] = (SANDBOX_TARGET,)
    count: int = 100  # objects of each run; 0 leaves the runs out, for `singles` alone
    rate: float | None = None  # per second, without waiting for earlier responses; None = all at once
    arrivals: Arrivals = Arrivals.EVEN
    concurrency: int = 50  # concurrent creates, and deletes
    lifetime: str = "0"  # from an object's readiness to its deletion; 0 = all stay until the last is ready
    namespace: str = "sandberth-bench"
    node_labels: Mapping[str, str] = field(default_factory=dict)  # of the nodes to use
    cpu: tuple[str, ...] = ("100m",)  # sizes, drawn for each object; every target gets the same ones
    memory: str = "64Mi"
    image: str = "registry.k8s.io/pause:3.10"
    repeat: int = 1
    singles: int = 0  # objects one after another, for each target, once the runs are over
    probes: int = 0  # objects one after another in a namespace of their own, while a run is in progress
    ready_when: str = "auto"
    deadline_seconds: float = 300.0  # of one run, from its first create
    seed: int = 0
    processes: tuple[str, ...] = ()
    pool: int = 0  # ready Pods before each run of a target with a pool
    pool_file: str = ""  # the pool of the targets that are files
    on_claim: tuple[str, ...] = ()  # the command of the Sandboxes; with one, their pool has `start: OnClaim`
    no_requests: bool = False  # Pods state no size; the figures count `cpu` for each

    def as_json(self) -> dict[str, Any]:
        """Return the parameters for bench.json."""
        return asdict(self)
