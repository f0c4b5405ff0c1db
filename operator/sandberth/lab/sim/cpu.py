"""Replays the same jobs as Sandboxes and as plain Pods, to show how much overcommitted CPU slows them down.

The jobs come from `cpujobs.py`, and run on the nodes of `cpunode.py`. A run begins with an operator that has learned
nothing, and lasts until its last job has finished.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import product
from random import Random
from statistics import fmean
from typing import Any, NamedTuple

from sandberth.core.placement.fit import Requirements
from sandberth.core.resources import Requests
from sandberth.lab.sim.cpujobs import NODE, STEP_SECONDS, Job, JobGenerator, JobKind, hidden_millicores
from sandberth.lab.sim.cpunode import CpuNode
from sandberth.lab.sim.options import CpuWorkload
from sandberth.lab.sim.placers import PodPlacer, SandboxPlacer
from sandberth.lab.sim.replay import Replay
from sandberth.lab.sim.settings import SimulationSettings
from sandberth.lab.sim.traces import Trace, generate_cpu_traces

# The fields of `SimulationSettings` that this scenario can vary.
SHARED_SETTINGS = (
    "nodes",
    "duration",
    "sample_size",
    "overcommit",
    "alpha",
    "sampler",
    "projected_usage",
    "seed",
    "repeat",
)


class JobMode(StrEnum):
    SANDBOXES = "sandboxes"
    SANDBOXES_WITH_CEILING = "sandboxes+ceiling"
    QUARTER_PODS = "pods-quarter"
    IDEAL_PODS = "pods-ideal"


@dataclass(frozen=True, slots=True)
class CpuSettings:
    workloads: tuple[CpuWorkload, ...] = tuple(CpuWorkload)
    ceiling_percent: int = 100
    traces: Sequence[Trace] | None = None  # Those of the agents. With None, each run generates its own.


class _CpuFigures(NamedTuple):
    slowed_percent: float
    mean_wait_seconds: float
    last_finish_seconds: float


class _CpuReplay(Replay[CpuNode]):
    def __init__(
        self, jobs: Sequence[Job], nodes: Sequence[CpuNode], run_as: JobMode, placer: SandboxPlacer | PodPlacer
    ) -> None:
        self._coming = deque(jobs)
        self._nodes = {node.name: node for node in nodes}
        self._placer = placer
        kinds = {job.kind for job in jobs}
        self._requirements = {kind: _requirements_of(kind, run_as) for kind in kinds}
        # Jobs that the placer cannot tell apart share a queue.
        self._queues: dict[tuple[str, Requirements], deque[Job]] = defaultdict(deque)
        self._unfinished = len(jobs)
        self._waits_seconds: list[float] = []
        self._last_finish_s = 0

    def run(self) -> _CpuFigures:
        nodes = list(self._nodes.values())
        for node in nodes:
            self._report(node, 0)
        self._loop(nodes, STEP_SECONDS)
        work = sum(node.work for node in nodes)
        slowed_work = sum(node.slowed_work for node in nodes)
        return _CpuFigures(100 * slowed_work / max(1, work), fmean(self._waits_seconds or [0]), self._last_finish_s)

    def _is_over(self, _now_s: int) -> bool:
        return not self._unfinished

    def _start_waiting(self, now_s: int) -> None:
        while self._coming and self._coming[0].arrives_s < now_s:
            job = self._coming.popleft()
            queue = self._queues[job.kind.namespace, self._requirements[job.kind]]
            queue.append(job._replace(arrives_s=now_s))  # The rest of a step does not count as a wait.
        queues = [queue for queue in self._queues.values() if queue]
        for queue in sorted(queues, key=lambda each: each[0].arrives_s):
            while queue and self._start(queue[0], now_s):
                queue.popleft()

    def _start(self, job: Job, now_s: int) -> bool:
        pod = self._placer.place(self._requirements[job.kind], now_s)
        if pod is None:
            return False
        self._nodes[pod.node_name].start(pod, job.demand_millicores)
        self._waits_seconds.append(now_s - job.arrives_s)
        return True

    def _report(self, node: CpuNode, now_s: int) -> None:
        if isinstance(self._placer, PodPlacer):
            return
        measured = node.measured_millicores()
        self._placer.report(
            node.name,
            node.pods,
            now_s,
            used_millicores=node.hidden_millicores + sum(measured.values()),
            sandbox_memory={pod.attempt_id: pod.size.memory_bytes // 2 for pod in node.pods},
            sandbox_cpu=measured,
        )

    def _advance(self, node: CpuNode, now_s: int) -> None:
        for pod in node.advance():
            self._placer.end(pod)
            self._unfinished -= 1
            self._last_finish_s = now_s


def _requirements_of(kind: JobKind, run_as: JobMode) -> Requirements:
    size = kind.size
    if run_as is JobMode.QUARTER_PODS:
        return Requirements(size, Requests(size.cpu_millicores // 4, size.memory_bytes))
    if run_as is JobMode.IDEAL_PODS:
        return Requirements(size, Requests(kind.ideal_millicores, size.memory_bytes))
    requests = Requests(size.cpu_millicores, size.memory_bytes)
    return Requirements(size, requests, divides_cpu=True, namespace=kind.namespace)


def _new_placer(
    settings: SimulationSettings, cpu: CpuSettings, run_as: JobMode, nodes: Sequence[CpuNode], rng: Random
) -> SandboxPlacer | PodPlacer:
    allocatable = {node.name: NODE for node in nodes}
    if run_as in {JobMode.QUARTER_PODS, JobMode.IDEAL_PODS}:
        return PodPlacer(allocatable, rng)
    [mode] = settings.accounting
    ceiling_percent = cpu.ceiling_percent if run_as is JobMode.SANDBOXES_WITH_CEILING else 0
    parameters = replace(settings.parameters(mode), memory_score=True, cpu_ceiling_percent=ceiling_percent)
    return SandboxPlacer(allocatable, parameters, rng)


def replay_all(
    settings: SimulationSettings, cpu: CpuSettings, progress: Callable[[float], None] = lambda _: None
) -> list[dict[str, Any]]:
    """Return the figures of each workload and each way to run it, as means over all runs."""
    runs: dict[tuple[CpuWorkload, JobMode], list[_CpuFigures]] = defaultdict(list)
    cases = list(product(cpu.workloads, range(settings.repeat)))
    for done, (workload, number) in enumerate(cases, start=1):
        seed = f"{settings.seed}/{number}"
        rng = Random(f"{seed}/workload")
        hidden = {f"node-{index}": hidden_millicores(workload, rng) for index in range(settings.nodes)}
        traces = cpu.traces or generate_cpu_traces(rng)
        jobs = JobGenerator(settings, traces, rng).generate(workload)
        for run_as in JobMode:
            nodes = [CpuNode(name, millicores) for name, millicores in hidden.items()]
            placer = _new_placer(settings, cpu, run_as, nodes, Random(f"{seed}/placement"))
            runs[workload, run_as].append(_CpuReplay(jobs, nodes, run_as, placer).run())
        progress(done / len(cases))
    return [
        {"workload": workload.value, "run_as": run_as.value, **_means(figures)}
        for (workload, run_as), figures in runs.items()
    ]


def _means(runs: Sequence[_CpuFigures]) -> dict[str, float]:
    return {name: round(fmean(getattr(run, name) for run in runs), 3) for name in _CpuFigures._fields}


def parameters_as_json(settings: SimulationSettings, cpu: CpuSettings) -> dict[str, Any]:
    shared = {name: value for name, value in settings.as_json().items() if name in {"scenario", *SHARED_SETTINGS}}
    return shared | {"workload": [workload.value for workload in cpu.workloads], "cpu_ceiling": cpu.ceiling_percent}
