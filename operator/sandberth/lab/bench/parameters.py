"""Benchmark parameters. Standard library only, because `--help` imports this."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

SANDBOX_TARGET = "sandbox"
POD_TARGET = "pod"
SCORED_POD_TARGET = "scored-pod"
WARM_TARGET = "warm"


class Arrivals(StrEnum):
    """How create times are spaced when objects are created at a fixed rate."""

    EVEN = "even"
    POISSON = "poisson"


@dataclass(frozen=True, slots=True)
class BenchParameters:
    """The settings of a benchmark, which measures each target `repeat` times."""

    targets: tuple[str, ...] = (SANDBOX_TARGET,)
    # The number of objects per benchmark run. With 0, the benchmark creates only the objects of --singles.
    count: int = 100
    # The number of objects to create per second, without waiting for responses. None sends all requests at once.
    rate: float | None = None
    arrivals: Arrivals = Arrivals.EVEN
    concurrency: int = 50  # The maximum number of simultaneous create or delete requests.
    # How long each benchmarked object is kept after it is ready. With "0", all are kept until the last one is ready.
    lifetime: str = "0"
    namespace: str = "sandberth-bench"
    # The benchmark uses only nodes that have these labels.
    node_labels: Mapping[str, str] = field(default_factory=dict)
    # Each object gets one of these CPU sizes at random. Every benchmark target gets the same sequence of sizes.
    cpu: tuple[str, ...] = ("100m",)
    memory: str = "64Mi"
    image: str = "registry.k8s.io/pause:3.10"
    repeat: int = 1
    # The number of extra objects to create one at a time after the benchmark runs, to measure latency without load.
    singles: int = 0
    # The number of extra objects to create one at a time in a second namespace, to measure latency under load.
    probes: int = 0
    ready_when: str = "auto"
    deadline_seconds: float = 300.0  # The time limit of one run, counted from its first create.
    seed: int = 0
    processes: tuple[str, ...] = ()
    pool: int = 0  # The number of warm Pods that must be ready before each benchmark run that uses a warm pool.
    # The manifest file that defines the warm pool. It applies only to benchmark targets that are manifest files.
    pool_file: str = ""
    # The command of the benchmarked Sandboxes. If a command is given, their warm pool uses `start: OnClaim`.
    on_claim: tuple[str, ...] = ()
    # Whether to create Pods without resource requests. The results then count each Pod with its size from --cpu.
    no_requests: bool = False
