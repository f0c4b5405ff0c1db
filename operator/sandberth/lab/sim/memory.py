"""Replays memory traces from an endless backlog, through the production placement code and ledger.

Time advances in steps of a second, like the traces. A Sandbox runs as soon as it is placed, and is killed when it
exceeds its limit. A node that runs out of memory evicts its largest Sandboxes, and then takes none for five
minutes, as a kubelet does. The use in a report is up to 11 s old. There is no page cache.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any, NamedTuple

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.facts import Allocatable
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.parameters import Parameters
from sandberth.core.quantity import format_bytes
from sandberth.core.resources import Requests
from sandberth.lab.sim.node import GIB, MANY_PODS
from sandberth.lab.sim.options import MemorySize
from sandberth.lab.sim.placers import ReplayedPod, SandboxPlacer
from sandberth.lab.sim.replay import Replay
from sandberth.lab.sim.settings import SimulationSettings
from sandberth.lab.sim.traces import Trace, generate_traces

MIB = 2**20
# The fields of `SimulationSettings` that this scenario can vary.
SHARED_SETTINGS = (
    "nodes",
    "node_cpu",
    "duration",
    "group_size",
    "accounting",
    "sample_size",
    "overcommit",
    "alpha",
    "sampler",
    "projected_usage",
    "seed",
    "repeat",
)
_SIZE_MILLICORES = 1000
_USED_MILLICORES = 90
_OLDEST_SAMPLE_SECONDS = 11
_CLOSED_SECONDS = 300
_STARTS_A_SECOND = 4  # On each node, on average.
_IDLE_MIB = 5


@dataclass(frozen=True, slots=True)
class MemorySettings:
    """The settings that only this scenario has. Each of `sizes` runs separately on the same backlog."""

    sizes: tuple[MemorySize, ...] = (
        MemorySize(512 * MIB, 512 * MIB),
        MemorySize(2 * GIB, 2 * GIB),
        MemorySize(512 * MIB, 4 * GIB),
    )
    scale: float = 1
    ceiling_percent: int = Parameters().memory_ceiling_percent
    node_bytes: int = 32 * GIB
    idle_seconds: float = 0  # How long a Sandbox waits for its first command.
    traces: Sequence[Trace] | None = None  # With None, each run generates its own.


class _Task(NamedTuple):
    trace: Trace
    seconds: int
    outcome: str  # How the task ends after `seconds`, unless it is evicted.


class _Sandbox(NamedTuple):
    pod: ReplayedPod
    task: _Task
    started_s: int


@dataclass(slots=True)
class _Node:
    name: str
    running: dict[str, _Sandbox] = field(default_factory=dict)
    # The samples of each of the last seconds, by attempt ID.
    samples: deque[dict[str, float]] = field(default_factory=lambda: deque([{}], _OLDEST_SAMPLE_SECONDS))
    opens_at_s: int = 0


@dataclass(slots=True)
class _Tally:
    outcomes: Counter[str] = field(default_factory=Counter)
    node_seconds: int = 0
    sandbox_seconds: int = 0
    most_on_a_node: int = 0
    most_used_bytes: int = 0


class _MemoryReplay(Replay[_Node]):
    """One run of one size in one accounting mode, which adds its figures to `tally`."""

    def __init__(
        self,
        settings: SimulationSettings,
        memory: MemorySettings,
        size: MemorySize,
        mode: AccountingMode,
        tally: _Tally,
        *,
        number: int,
    ) -> None:
        self._settings = settings
        self._memory = memory
        self._size = size
        self._tally = tally
        self._bytes_per_sample = MIB * memory.scale
        reserved, limit = size
        requests = Requests(_SIZE_MILLICORES, reserved, memory_burst_bytes=limit - reserved)
        self._requirements = Requirements(requests.size, requests, divides_cpu=True)
        seed = f"{settings.seed}/{number}"
        self._backlog = self._endless_tasks(Random(f"{seed}/backlog"))
        self._rng = Random(f"{seed}/placement")
        self._nodes = {name: _Node(name) for name in (f"node-{index}" for index in range(settings.nodes))}
        allocatable = {}
        for index, name in enumerate(self._nodes):
            millicores = round(1000 * settings.node_cpu[index % len(settings.node_cpu)])
            allocatable[name] = Allocatable(millicores, memory.node_bytes, 0, MANY_PODS)
        parameters = replace(
            settings.parameters(mode), memory_ceiling_percent=memory.ceiling_percent, memory_score=True
        )
        self._placer = SandboxPlacer(allocatable, parameters, self._rng)

    def run(self) -> None:
        for name in self._nodes:
            self._placer.report(name, (), 0, used_millicores=0, sandbox_memory={})
        self._loop(list(self._nodes.values()), step_seconds=1)

    def _is_over(self, now_s: int) -> bool:
        return now_s >= max(1, round(self._settings.duration))

    def _endless_tasks(self, rng: Random) -> Iterator[_Task]:
        tasks = [self._task_of(trace) for trace in self._memory.traces or generate_traces(rng)]
        while True:
            yield from [rng.choice(tasks)] * self._settings.group_size

    def _task_of(self, trace: Trace) -> _Task:
        trace = [_IDLE_MIB / self._memory.scale] * round(min(self._memory.idle_seconds, self._settings.duration)) + [
            *trace
        ]
        for second, sample in enumerate(trace):
            if sample * self._bytes_per_sample > self._size.limit_bytes:
                return _Task(trace, second, "killed")
        return _Task(trace, len(trace), "finished")

    def _start_waiting(self, now_s: int) -> None:
        for _ in range(_STARTS_A_SECOND * len(self._nodes)):
            pod = self._placer.place(self._requirements, now_s)
            if pod is None:
                return
            self._nodes[pod.node_name].running[pod.attempt_id] = _Sandbox(pod, next(self._backlog), now_s)

    def _advance(self, node: _Node, now_s: int) -> None:
        samples: dict[str, float] = {}
        for attempt_id, (_, task, started_s) in list(node.running.items()):
            if now_s - started_s < task.seconds:
                samples[attempt_id] = task.trace[now_s - started_s]
            else:
                self._end(node, attempt_id, task.outcome)
        while (used_bytes := round(sum(samples.values()) * self._bytes_per_sample)) > self._memory.node_bytes:
            # A kubelet evicts the Pod that is furthest above its request, and here all requests are equal.
            largest = max(samples, key=samples.__getitem__)
            del samples[largest]
            self._end(node, largest, "evicted")
            node.opens_at_s = now_s + _CLOSED_SECONDS
        if node.opens_at_s - now_s in {0, _CLOSED_SECONDS}:
            self._placer.set_cordoned(node.name, cordoned=now_s < node.opens_at_s)
        node.samples.append(samples)
        tally = self._tally
        tally.node_seconds += 1
        tally.sandbox_seconds += len(samples)
        tally.most_on_a_node = max(tally.most_on_a_node, len(samples))
        tally.most_used_bytes = max(tally.most_used_bytes, used_bytes)

    def _end(self, node: _Node, attempt_id: str, outcome: str) -> None:
        self._placer.end(node.running.pop(attempt_id).pod)
        self._tally.outcomes[outcome] += 1

    def _report(self, node: _Node, now_s: int) -> None:
        samples = self._rng.choice(node.samples)
        by_sandbox = {attempt_id: round(sample * self._bytes_per_sample) for attempt_id, sample in samples.items()}
        pods = [sandbox.pod for sandbox in node.running.values()]
        used_millicores = len(pods) * _USED_MILLICORES
        self._placer.report(node.name, pods, now_s, used_millicores=used_millicores, sandbox_memory=by_sandbox)


def replay_all(
    settings: SimulationSettings, memory: MemorySettings, progress: Callable[[float], None] = lambda _: None
) -> list[dict[str, Any]]:
    """Return the figures of each accounting mode and size. Counts are sums over all runs."""
    cases = [(mode, size) for mode in settings.accounting for size in memory.sizes]
    results = []
    for index, (mode, size) in enumerate(cases):
        tally = _Tally()
        for number in range(settings.repeat):
            _MemoryReplay(settings, memory, size, mode, tally, number=number).run()
            progress((index + (number + 1) / settings.repeat) / len(cases))
        outcomes = tally.outcomes
        ended = max(1, tally.outcomes.total())
        results.append(
            {
                "accounting": mode.value,
                "memory": str(size),
                **{name: outcomes[name] for name in ("finished", "killed", "evicted")},
                **{f"{name}_percent": round(100 * outcomes[name] / ended, 3) for name in ("killed", "evicted")},
                "mean_on_a_node": round(tally.sandbox_seconds / tally.node_seconds, 3),
                "most_on_a_node": tally.most_on_a_node,
                "fullest_percent": round(100 * tally.most_used_bytes / memory.node_bytes, 3),
            }
        )
    return results


def parameters_as_json(settings: SimulationSettings, memory: MemorySettings) -> dict[str, Any]:
    shared = {name: value for name, value in settings.as_json().items() if name in {"scenario", *SHARED_SETTINGS}}
    return shared | {
        "memory": [str(size) for size in memory.sizes],
        "memory_scale": memory.scale,
        "memory_idle": memory.idle_seconds,
        "memory_ceiling": memory.ceiling_percent,
        "node_memory": format_bytes(memory.node_bytes),
    }
