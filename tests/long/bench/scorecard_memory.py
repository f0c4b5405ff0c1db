"""The memory rows of `make bench-placement`, which replay the simulator's built-in coding agents."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from sandberth.lab.sim.memory import MemorySettings, replay_all
from sandberth.lab.sim.options import memory_sizes
from sandberth.lab.sim.scenarios import SCENARIOS
from tests.long.bench.gate import Verdict

# The figures of a replay, by workload and memory size.
Replays = Mapping[str, Mapping[str, Mapping[str, Any]]]

USUAL = "coding agents"
TRIPLE = "three times the use"
IDLE = "three times the use, idle for 45 s"
_TRIPLE = MemorySettings(memory_sizes("512Mi-8Gi"), scale=3)
WORKLOADS = {
    USUAL: MemorySettings(memory_sizes("512Mi,2Gi,512Mi-4Gi")),
    TRIPLE: replace(_TRIPLE, sizes=memory_sizes("6Gi,512Mi-8Gi")),
    f"{TRIPLE}, no ceiling": replace(_TRIPLE, ceiling_percent=0),
    IDLE: replace(_TRIPLE, idle_seconds=45),
    f"{IDLE}, no ceiling": replace(_TRIPLE, idle_seconds=45, ceiling_percent=0),
}


def measure(seed: int, workloads: Mapping[str, MemorySettings] = WORKLOADS) -> Replays:
    settings = replace(SCENARIOS["memory"], seed=seed)
    return {
        name: {found["memory"]: found for found in replay_all(settings, memory)} for name, memory in workloads.items()
    }


def table(replays: Replays) -> str:
    lines = ["| work, simulated | memory | on a node | finished | killed | evicted |", "|---" * 6 + "|"]
    row = "| {} | {memory} | {mean_on_a_node:.0f} | {finished:,} | {killed_percent:.1f} % | {evicted_percent:.1f} % |"
    lines += [row.format(name, **found) for name, by_size in replays.items() for found in by_size.values()]
    return "\n".join(lines)


def verdicts(replays: Replays) -> Iterator[Verdict]:
    if not replays:
        return
    usual = replays[USUAL]["512Mi-4Gi"]
    triple = replays[TRIPLE]["512Mi-8Gi"]
    gain = usual["finished"] / replays[USUAL]["2Gi"]["finished"]
    yield Verdict(f"{USUAL}, 512Mi-4Gi: finished, relative to 2Gi", gain, 3.2, at_least=True)  # Seeds give 3.6 to 4.5.
    yield Verdict(f"{USUAL}, 512Mi-4Gi: killed or evicted", usual["killed"] + usual["evicted"], 0)
    gain = triple["finished"] / replays[TRIPLE]["6Gi"]["finished"]
    yield Verdict(f"{TRIPLE}, 512Mi-8Gi: finished, relative to 6Gi", gain, 5, at_least=True)
    for name in (TRIPLE, IDLE):
        ours = replays[name]["512Mi-8Gi"]
        by_requests = replays[f"{name}, no ceiling"]["512Mi-8Gi"]
        yield Verdict(f"{name}: percent evicted", ours["evicted_percent"], 3)
        gain = ours["finished"] / by_requests["finished"]
        yield Verdict(f"{name}: finished, relative to no ceiling", gain, 0.85, at_least=True)
