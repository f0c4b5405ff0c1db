"""Measures what agents cost under Karpenter, as Sandboxes and as plain Pods. `make bench-autoscaler` runs it.

Each round gives the same agents to three or four fleets side by side, so that the machine affects them alike.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import NamedTuple

import pytest

from sandberth.lab.burst.resources import PODS, SANDBOXES, ApiResource
from sandberth.lab.cluster import services
from sandberth.lab.statistics import percentile
from tests.long.autoscaler import agents
from tests.long.autoscaler.agentruns import AgentRun, play

SEEDS = (1, 2, 3)
SHAPES = {"batch": agents.draw_batch, "stream": agents.draw_stream}
MAX_LATE_SECONDS = 10  # Half of the time between two reports.


class Arm(NamedTuple):
    name: str
    resource: ApiResource
    reserved_mib: Callable[[Sequence[agents.Agent]], int]


ADVISED = Arm("sandboxes-advised", SANDBOXES, agents.advised_mib)
WELL_SIZED = Arm("pods-well-sized", PODS, lambda _: agents.well_sized_mib())
PEAK = Arm("pods-peak", PODS, lambda _: agents.PEAK_MIB)
TOO_LITTLE = (
    Arm("sandboxes-too-little", SANDBOXES, lambda _: agents.TOO_LITTLE_MIB),
    Arm("pods-too-little", PODS, lambda _: agents.TOO_LITTLE_MIB),
)


class Case(NamedTuple):
    shape: str
    arm: Arm
    seed: int

    def draw_agents(self) -> list[agents.Agent]:
        return SHAPES[self.shape](Random(self.seed))


class Figures(NamedTuple):
    """Losses and waits are those of first attempts. A node boots until its first agent, and drains after its last."""

    reserved_mib: int
    agents: int
    finished: int
    lost: int
    node_seconds: float
    booting: float
    draining: float
    nodes_bought: int
    most_on_a_node: int
    wait_p50: float
    wait_p95: float


def rounds() -> Iterator[list[Case]]:
    arms = (ADVISED, WELL_SIZED, PEAK)
    for turn, seed in enumerate(SEEDS):
        in_turn = arms[turn:] + arms[:turn]  # Each begins first on one seed.
        for shape in SHAPES:
            yield [Case(shape, arm, seed) for arm in in_turn]
    yield [Case(shape, arm, SEEDS[0]) for shape in SHAPES for arm in TOO_LITTLE]


def figures_of(run: AgentRun) -> Figures:
    first_attempts = [each for each in run.attempts if not each.is_retry]
    waits = [each.started_at - each.due_at for each in first_attempts]
    booting = 0.0
    draining = 0.0
    for node in run.fleet.purchases.values():
        there = [each for each in run.attempts if each.node_name == node.node_name]
        booting += min((each.started_at for each in there), default=node.ended_at) - node.began_at
        draining += node.ended_at - max((each.ended_at for each in there), default=node.ended_at)
    return Figures(
        reserved_mib=run.reserved_mib,
        agents=len(first_attempts),
        finished=sum(not each.is_lost for each in run.attempts),
        lost=sum(each.is_lost for each in first_attempts),
        node_seconds=run.fleet.node_seconds(),
        booting=booting,
        draining=draining,
        nodes_bought=len(run.fleet.purchases),
        most_on_a_node=run.most_on_a_node,
        wait_p50=percentile(waits, 0.5),
        wait_p95=percentile(waits, 0.95),
    )


def print_row(*cells: object) -> None:
    texts = (f"{cell:.0f}" if isinstance(cell, float) else str(cell) for cell in cells)
    print(f"| {' | '.join(texts)} |", flush=True)


def print_header(*titles: str) -> None:
    print()
    print_row(*titles)
    print(f"{'|---' * len(titles)}|")


def range_of(values: Sequence[float], places: int = 0) -> str:
    ends = dict.fromkeys(f"{value:.{places}f}" for value in (min(values), max(values)))
    return " to ".join(ends)


def print_summary(results: dict[Case, Figures]) -> None:
    by_row = defaultdict(list)
    for case in sorted(results, key=lambda case: case.shape):
        by_row[case.shape, case.arm].append(case)
    costs = ("node-seconds", "relative to well-sized Pods", "lost", "never finished", "wait p50, s", "wait p95, s")
    print_header("shape", "fleet", *costs)
    for (shape, arm), cases in by_row.items():
        runs = [results[case] for case in cases]
        ratios = [results[case].node_seconds / results[case._replace(arm=WELL_SIZED)].node_seconds for case in cases]
        print_row(
            shape,
            arm.name,
            range_of([run.node_seconds for run in runs]),
            range_of(ratios, places=2),
            f"{sum(run.lost for run in runs)} of {sum(run.agents for run in runs)}",
            sum(run.agents - run.finished for run in runs),
            range_of([run.wait_p50 for run in runs]),
            range_of([run.wait_p95 for run in runs]),
        )
    mean_mib = agents.mean_mib(agent for case in results if case.arm is PEAK for agent in case.draw_agents())
    print(
        f"\nThe agents use {mean_mib:.0f}Mi on average, and their peak is {agents.PEAK_MIB / mean_mib:.1f} times that."
    )


@pytest.mark.timeout(2 * 3600)
def test_agents_are_measured_with_a_driver_that_keeps_time(cluster, new_fleet):
    services.stop(cluster, services.REPORTER)
    results = {}
    print_header("fleet", *Figures._fields, "driver late, s")
    for cases in rounds():
        runs = {}
        for case in cases:
            drawn = case.draw_agents()
            fleet = new_fleet(f"{case.shape}-{case.arm.name}-{case.seed}")
            runs[case] = AgentRun(drawn, case.arm.resource, case.arm.reserved_mib(drawn), fleet)

        late_seconds = asyncio.run(play(cluster, list(runs.values())))

        assert late_seconds <= MAX_LATE_SECONDS, f"the driver was {late_seconds:.0f} s late; use a quieter machine"
        for case, run in runs.items():
            results[case] = figures_of(run)
            print_row(run.fleet.name, *results[case], late_seconds)
    print_summary(results)
