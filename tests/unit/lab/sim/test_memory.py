from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from sandberth.lab.sim.memory import MemorySettings, replay_all
from sandberth.lab.sim.options import memory_sizes
from sandberth.lab.sim.scenarios import SCENARIOS
from sandberth.lab.sim.traces import Trace, read_traces
from tests.long.bench.scorecard_memory import USUAL, WORKLOADS, measure, verdicts

# The traces of the AgentCgroup study are under the GPL, so they are kept beside the repository.
RECORDED = Path(__file__).parents[5] / "shared" / "memory" / "traces.json"


def replay(trace: Trace, size: str, **memory: Any) -> dict[str, Any]:
    settings = replace(SCENARIOS["memory"], nodes=1, duration=200)
    [found] = replay_all(settings, MemorySettings(memory_sizes(size), traces=[trace], **memory))
    return found


@pytest.mark.slow
@pytest.mark.parametrize("source", ["built-in", "recorded"])
def test_two_memory_sizes_finish_several_times_as_many_agents_and_the_ceiling_prevents_evictions(source):
    if source == "recorded" and not RECORDED.exists():
        pytest.skip(f"{RECORDED} is missing")
    traces = read_traces(RECORDED) if source == "recorded" else None

    replays = measure(1, {name: replace(WORKLOADS[name], traces=traces) for name in WORKLOADS})

    assert [str(verdict) for verdict in verdicts(replays) if not verdict.holds] == []
    assert replays[USUAL]["512Mi-4Gi"]["finished"] >= 3.5 * replays[USUAL]["2Gi"]["finished"]
    assert replays[USUAL]["512Mi"]["killed_percent"] > 3


def test_sandboxes_that_use_more_than_they_reserve_are_evicted_only_without_the_ceiling():
    assert replay([600] * 100, "512Mi-1Gi")["evicted"] == 0
    assert replay([600] * 100, "512Mi-1Gi", ceiling_percent=0)["evicted"] > 0


def test_sandboxes_that_use_all_of_their_one_size_fill_a_node_completely_and_keep_it_full():
    found = replay([2048] * 50, "2Gi")

    assert (found["most_on_a_node"], found["fullest_percent"], found["killed"], found["evicted"]) == (16, 100, 0, 0)
    assert found == replay([2048] * 50, "2Gi", ceiling_percent=0)


@pytest.mark.parametrize("trace", [[257], [100, 257, 100]])
@pytest.mark.slow
def test_sandbox_is_killed_when_its_scaled_use_exceeds_its_limit(trace):
    assert replay(trace, "256Mi-512Mi", scale=2)["killed_percent"] == 100
    assert replay(trace, "256Mi-514Mi", scale=2)["killed_percent"] == 0


def test_full_node_evicts_its_largest_sandboxes_and_then_stays_closed():
    found = replay([100, 100, 32_700], "512Mi-32Gi")

    assert (found["finished"], found["evicted"]) == (1, 11)


@pytest.mark.parametrize("mib", [512, 2048])
def test_short_jobs_that_use_what_they_reserve_keep_a_node_nearly_at_its_ceiling(mib):
    assert replay([mib] * 20, f"{mib}Mi-8Gi")["mean_on_a_node"] * mib >= 0.7 * 32 * 1024
