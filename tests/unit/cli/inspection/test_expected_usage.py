"""Tests the operator's message at a ceiling, and that `explain` and `what-if` agree with it without its history."""

import json
from dataclasses import replace
from math import hypot
from random import Random
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from sandberth.cli.common.output import Output
from sandberth.cli.inspection import explain
from sandberth.cli.inspection.analysis.clustersnapshot import ClusterSnapshot
from sandberth.cli.inspection.analysis.estimate import estimate
from sandberth.cli.inspection.analysis.explanation import Explanation, now_of
from sandberth.cli.inspection.analysis.obstacles import obstacles
from sandberth.control.scheduling.explanation import no_node_message
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.choice import NodeChoice
from sandberth.core.placement.parameters import Parameters
from sandberth.core.resources import Requests
from sandberth.core.usage.profiles import CPU, MEMORY
from sandberth.flags import Flags, read
from sandberth.kube.resources.sandbox import Sandbox
from tests.support.builders import (
    GIB,
    NOW_S,
    a_fleet,
    a_node,
    a_pod,
    a_report,
    a_size,
    an_allocatable,
    some_requirements,
)
from tests.support.placing import choose, evaluate_all

BURSTING = some_requirements(requests=Requests(1000, GIB, memory_burst_bytes=15 * GIB))
CEILINGS_ON = Parameters(memory_ceiling_percent=80, cpu_ceiling_percent=100)
LEARNED = "it is expected to use about 6Gi (learned from 3 similar Sandboxes)"


def teach(fleet, resource, used, count, requirements=BURSTING):
    """Show the usage of one young Sandbox and of `count` settled ones."""
    histories = fleet.usage.histories[resource]
    histories.begin_measurement("teacher", 0.0, NOW_S)
    history = histories.open_history(requirements.profile)
    limit = resource.limit(requirements.profile)
    history.add_new(used, limit, NOW_S, earlier_peak=None)
    for number in range(count):
        history.add_steady(f"uid-{number}", used, limit, NOW_S)


def message_after(resource, used, count, requirements=BURSTING):
    fleet = a_fleet()
    teach(fleet, resource, used, count, requirements)
    why = Rejection.CPU_CEILING if resource is CPU else Rejection.MEMORY_CEILING
    return no_node_message(NodeChoice(None, rejected={why: 1}), fleet, requirements, CEILINGS_ON, NOW_S)


@pytest.mark.parametrize(
    ("resource", "used", "count", "text"),
    [
        (MEMORY, 0, 0, "1Gi (its size, until similar Sandboxes have shown their usage)"),
        (MEMORY, 6 * GIB, 0, "6Gi (learned from similar Sandboxes in their first minute)"),
        (MEMORY, 6 * GIB, 1, "6Gi (learned from 1 similar Sandbox)"),
        (MEMORY, 12 * GIB, 20, "12Gi (learned from 8 or more similar Sandboxes)"),
        (CPU, 200, 0, "1 CPU (its size, until similar Sandboxes have shown their usage)"),
        (CPU, 200, 4, "0.6 CPU (learned from 4 similar Sandboxes)"),
        (CPU, 1, 8, "0.1 CPU (learned from 8 or more similar Sandboxes)"),
    ],
)
def test_message_at_a_ceiling_gives_the_expected_usage_and_its_source(resource, used, count, text):
    assert message_after(resource, used, count).endswith(f"it is expected to use about {text}")


def test_message_gives_the_unrounded_reservation_of_a_sandbox_without_a_higher_limit():
    message = message_after(MEMORY, 0, 0, some_requirements(memory_bytes=9 * GIB))

    assert message.endswith("about 9Gi (its reservation)")


@pytest.mark.parametrize(("resource", "used"), [(MEMORY, 6 * GIB), (CPU, 500)])
def test_message_stays_the_same_while_the_estimate_varies_a_little(resource, used):
    messages = {message_after(resource, used * percent // 100, 8) for percent in range(93, 108)}

    assert len(messages) == 1


def test_operator_and_command_say_that_an_empty_node_is_smaller_than_the_expected_usage():
    small = a_node("small", allocatable=an_allocatable(memory_bytes=8 * GIB))
    large = a_node("large", allocatable=an_allocatable(memory_bytes=32 * GIB))
    fleet = a_fleet(small, large)
    fleet.ledger.pod_observed(a_pod(node_name="large", nominal=a_size(1000, 32 * GIB)))
    teach(fleet, MEMORY, 12 * GIB, 8)

    choice = choose(fleet, BURSTING, parameters=CEILINGS_ON, rng=Random(0), now_s=NOW_S)
    _, rejected = evaluate_all(fleet, BURSTING, parameters=CEILINGS_ON, now_s=NOW_S)
    by_reason = {each.reason: each for each in obstacles(rejected, BURSTING, CEILINGS_ON, NOW_S)}

    assert "more than some nodes have in total" in no_node_message(choice, fleet, BURSTING, CEILINGS_ON, NOW_S)
    obstacle = by_reason[Rejection.MEMORY_CEILING]
    assert obstacle.lacking == "small has 8Gi of memory for Sandboxes, and this one is expected to use 12Gi"
    assert obstacle.remedy == "wait for room on a larger node, or add one"


@pytest.fixture
def snapshot(monkeypatch):
    """A snapshot without any history, in which one node has room."""
    made = ClusterSnapshot(SimpleNamespace(access=SimpleNamespace(namespace="team")))
    made.state.now_s = lambda: NOW_S
    made.now_s = NOW_S
    flags = {
        "sandbox-placement-optimistic-resource-accounting": "true",
        "best-of-k-projected-usage": "true",
        "best-of-k-memory-score": "true",
    }
    made.state.flags = read(flags, Flags()).flags
    made.fleet.observe_node(a_node(allocatable=an_allocatable(memory_bytes=32 * GIB)))
    made.fleet.accept_report(a_report(used=a_size(500, GIB)), NOW_S)
    monkeypatch.setattr(made, "list", AsyncMock(return_value=[]))
    monkeypatch.setattr(made.state.api, "get", AsyncMock(return_value=None))
    return made


def held_back(*, generation=1, phase="Pending"):
    placed = {
        "type": "Placed",
        "status": "False",
        "reason": "NoEligibleNode",
        "message": message_after(MEMORY, 6 * GIB, 3) + "; another note",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    }
    placement = {"attempt": 0, "rejected": {"MemoryCeiling": 1}}
    return {
        "metadata": {"name": "box", "namespace": "team", "uid": "u", "resourceVersion": "1", "generation": generation},
        "spec": {"image": "x", "resources": {"cpu": "1", "memory": "1Gi", "memoryLimit": "16Gi"}},
        "status": {"phase": phase, "observedGeneration": 1, "conditions": [placed], "placement": placement},
    }


@pytest.fixture
def explained(snapshot, monkeypatch, capsys):
    async def run(body, output=Output.TABLE):
        sandbox = Sandbox.from_object(body)
        answer = Explanation(sandbox, waits=True, now=await now_of(snapshot, sandbox))
        monkeypatch.setattr(explain, "query_snapshot", lambda *_: (snapshot, answer))
        explain.show_explanation(what=["box"], output=output)
        return capsys.readouterr().out

    return run


async def test_explain_quotes_the_operator_at_a_ceiling_although_it_sees_room(explained):
    text = await explained(held_back())
    now = json.loads(await explained(held_back(), Output.JSON))["now"]

    assert "Now: it waits at a ceiling" in text
    assert "could take" not in text
    assert now["candidates"] == []
    assert [(each["reason"], each["lacking"]) for each in now["passedOver"]] == [("MemoryCeiling", LEARNED)]


@pytest.mark.parametrize("change", [{"generation": 2}, {"phase": "Failed"}])
async def test_explain_ignores_the_recorded_ceiling_of_an_edited_or_ended_sandbox(explained, change):
    assert "1 of 1 node could take" in await explained(held_back(**change))


async def test_explain_ignores_a_recorded_ceiling_that_has_been_turned_off(snapshot, explained):
    snapshot.state.flags = read({"best-of-k-memory-ceiling": "0"}, Flags()).flags

    assert "1 of 1 node could take" in await explained(held_back())


async def test_explain_prints_terms_that_give_the_score(explained):
    new = held_back() | {"status": {}}

    lines = (await explained(new)).splitlines()
    (entry,) = json.loads(await explained(new, Output.JSON))["now"]["candidates"]

    start = lines.index("  SCORE = sqrt(CPU-TERM^2 + MEMORY-TERM^2 + BUSY^2)")
    row = dict(zip(lines[start + 1].split(), lines[start + 2].split(), strict=True))
    terms = [float(row[name]) for name in ("CPU-TERM", "MEMORY-TERM", "BUSY")]
    assert all(terms)
    assert float(row["SCORE"]) == pytest.approx(hypot(*terms), abs=2e-4)
    without_busy = hypot(entry["cpuTerm"], entry["memoryTerm"])
    assert entry["score"] == pytest.approx(hypot(without_busy, entry["busy"]), abs=2e-6)
    assert entry["score"] == pytest.approx(without_busy + entry["usageTerm"], abs=2e-6)


async def test_what_if_warns_that_it_lacks_the_history_and_quotes_the_operator(snapshot):
    snapshot.state.stores.observe_sandbox(held_back())

    answer = await estimate(snapshot, Sandbox.from_object(held_back()), 1)

    assert "may admit more or fewer" in answer.notes[-2]
    assert answer.notes[-1] == f"The operator holds back Sandbox box (MemoryCeiling): {LEARNED}."


async def test_what_if_counts_each_sandbox_with_the_usage_learned_in_its_namespace(snapshot):
    teach(snapshot.fleet, MEMORY, 6 * GIB, 8, replace(BURSTING, namespace="team"))

    answer = await estimate(snapshot, Sandbox.from_object(held_back()), 20)

    assert answer.forecast.fit == 4
