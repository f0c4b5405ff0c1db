"""Generates the workloads of the scenario `cpu`. They grow with the number of nodes, each of which has 16 CPUs."""

from collections.abc import Callable, Sequence
from functools import partial
from math import ceil
from operator import attrgetter
from random import Random
from statistics import fmean
from typing import NamedTuple

from sandberth.core.nodes.facts import Allocatable
from sandberth.core.resources import Resources
from sandberth.lab.sim.node import GIB
from sandberth.lab.sim.options import CpuWorkload
from sandberth.lab.sim.settings import SimulationSettings
from sandberth.lab.sim.traces import Trace

STEP_SECONDS = 2
NODE = Allocatable(16_000, 64 * GIB, 0, 110)
_SMALL = Resources(1000, GIB // 2)
_LARGE = Resources(4000, 2 * GIB)
_MAX_HIDDEN_MILLICORES = 11_000
_BUSY_SECONDS = (60, 420)
_FIRST_WAVE_S = 300
_WAVE_INTERVAL_SECONDS = 700


class JobKind(NamedTuple):
    namespace: str
    size: Resources
    ideal_millicores: int  # What somebody would request who knew its usage.


class Job(NamedTuple):
    arrives_s: float
    kind: JobKind
    demand_millicores: Sequence[int]  # In each step, if nothing slows it down.


def hidden_millicores(workload: CpuWorkload, rng: Random) -> int:
    """Draw the load of a node that no request shows."""
    return rng.randrange(_MAX_HIDDEN_MILLICORES) if workload is CpuWorkload.HIDDEN_LOAD else 0


class JobGenerator:
    def __init__(self, settings: SimulationSettings, agent_traces: Sequence[Trace], rng: Random) -> None:
        self._settings = settings
        self._rng = rng
        self._agent_demands = [_demand_of(trace) for trace in agent_traces]
        steps = sum(map(len, self._agent_demands))
        self._agent_seconds = STEP_SECONDS * steps / len(agent_traces)
        mean_millicores = sum(map(sum, self._agent_demands)) / steps
        ideal_millicores = 100 * max(1, ceil(mean_millicores / 100))
        self._agent_kind = JobKind("agents", _SMALL, ideal_millicores)

    def generate(self, workload: CpuWorkload) -> list[Job]:
        """Return the jobs in the order of their arrival."""
        match workload:
            case CpuWorkload.MIXED:
                jobs = self._agents(per_node=30) + self._builds(per_node=2.4)
            case CpuWorkload.ONE_NAMESPACE:
                jobs = self._agents(per_node=30) + self._builds(per_node=2.4, namespace="agents")
            case CpuWorkload.HIDDEN_LOAD:
                jobs = self._agents(per_node=20) + self._builds(per_node=1.2)
            case CpuWorkload.WAVES:
                jobs = self._agents(per_node=25)
                for at_s in range(_FIRST_WAVE_S, ceil(self._settings.duration), _WAVE_INTERVAL_SECONDS):
                    jobs += self._burst(self._build, per_node=7, at_s=at_s)
            case CpuWorkload.BACKLOG:
                jobs = self._burst(self._build, per_node=30)
            case CpuWorkload.LOOK_ALIKE:
                jobs = self._agents(per_node=30)
                jobs += self._stream(self._heavy_agent, per_node=12, mean_seconds=300, group_size=8)
            case CpuWorkload.FIRST_BURST:
                jobs = self._burst(self._agent, per_node=60)
            case CpuWorkload.SHORT_IDLE:
                jobs = self._burst(self._short_idle_job, per_node=600)
        return sorted(jobs, key=attrgetter("arrives_s"))

    def _agents(self, *, per_node: float) -> list[Job]:
        return self._stream(self._agent, per_node=per_node, mean_seconds=self._agent_seconds, group_size=8)

    def _builds(self, *, per_node: float, namespace: str = "builds") -> list[Job]:
        build = partial(self._build, namespace=namespace)
        return self._stream(build, per_node=per_node, mean_seconds=250, group_size=4)

    def _stream(
        self, make: Callable[[float], Job], *, per_node: float, mean_seconds: float, group_size: int
    ) -> list[Job]:
        """Return groups that arrive at random, so often that a node runs `per_node` jobs on average."""
        groups_at_once = per_node * self._settings.nodes / group_size
        groups_per_second = groups_at_once / mean_seconds
        jobs = []
        at_s = self._rng.expovariate(groups_per_second)
        while at_s < self._settings.duration:
            jobs += [make(at_s) for _ in range(group_size)]
            at_s += self._rng.expovariate(groups_per_second)
        return jobs

    def _burst(self, make: Callable[[float], Job], *, per_node: int, at_s: float = 0) -> list[Job]:
        return [make(at_s) for _ in range(per_node * self._settings.nodes)]

    def _agent(self, at_s: float) -> Job:
        return Job(at_s, self._agent_kind, self._rng.choice(self._agent_demands))

    def _build(self, at_s: float, namespace: str = "builds") -> Job:
        checkout = _steady(300, seconds=10)
        work = _steady(3800, seconds=self._rng.randint(*_BUSY_SECONDS))
        return Job(at_s, JobKind(namespace, _LARGE, max(work)), checkout + work)

    def _heavy_agent(self, at_s: float) -> Job:
        """Nothing tells it from the other agents until it has run for a minute."""
        idle = _steady(20, seconds=60)
        work = _steady(1000, seconds=self._rng.randint(*_BUSY_SECONDS))
        return Job(at_s, JobKind("agents", _SMALL, max(work)), idle + work)

    def _short_idle_job(self, at_s: float) -> Job:
        idle = _steady(50, seconds=self._rng.randint(6, 19))
        return Job(at_s, JobKind("jobs", _SMALL, max(idle)), idle)


def _steady(millicores: int, *, seconds: int) -> list[int]:
    return [millicores] * (seconds // STEP_SECONDS)


def _demand_of(trace: Trace) -> list[int]:
    """An agent cannot use more than its size."""
    means = (fmean(trace[second : second + STEP_SECONDS]) for second in range(0, len(trace), STEP_SECONDS))
    return [min(round(1000 * cores), _SMALL.cpu_millicores) for cores in means]
