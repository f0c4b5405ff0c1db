"""Benchmarks placing one Sandbox and releasing its capacity. The time should barely depend on the number of nodes.

Compare only runs of one machine. Run with `make bench-decisions`.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from itertools import count, cycle
from random import Random
from typing import Any

import pytest

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.constraints import Constraints
from sandberth.core.nodes.images import ImageUse, Presence
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Fleet
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.sampling import Sampler
from sandberth.core.resources import Requests
from tests.support.builders import (
    GIB,
    NOW_S,
    a_fleet,
    a_node,
    a_report,
    a_size,
    an_allocatable,
    hold,
    some_requirements,
)
from tests.support.placing import place
from tests.unit.fake_api import Harness

pytestmark = pytest.mark.bench

Benchmark = Callable[..., Any]


def a_loaded_fleet(node_count: int, *, labelled: int) -> Fleet:
    """Return nodes with one Pod and a report each; the first `labelled` of them carry a label."""
    fleet = a_fleet(
        *(a_node(f"n{number}", labels={"pick": "me"} if number < labelled else {}) for number in range(node_count))
    )
    for number in range(node_count):
        load = a_size(number % 997)
        hold(fleet, f"n{number}", pod_uid=f"p{number}", nominal=load)
        fleet.accept_report(a_report(f"uid-of-n{number}", 2, allocated=load, used=load), NOW_S)
    return fleet


def place_and_release(fleet: Fleet, requirements: Requirements, rng: Random, parameters: Parameters) -> None:
    decision = place(fleet, "sandbox.1", requirements, parameters=parameters, rng=rng, now_s=NOW_S)
    assert decision.chosen is not None
    fleet.ledger.release("sandbox.1")


def parameters_of(sampler: Sampler, sample_size: int | None = 3) -> Parameters:
    return Parameters(sample_size, mode=AccountingMode.RECONCILED, sampler=sampler, memory_score=True)


@pytest.mark.parametrize("sampler", list(Sampler))
@pytest.mark.parametrize("node_count", [10, 100, 1_000, 10_000])
def test_speed_of_placing_one_sandbox_in_clusters_of_10_to_10000_nodes(
    benchmark: Benchmark, node_count: int, sampler: Sampler
) -> None:
    fleet = a_loaded_fleet(node_count, labelled=node_count)

    benchmark(place_and_release, fleet, some_requirements(divides_cpu=True), Random(0), parameters_of(sampler))


@pytest.mark.parametrize("sampler", list(Sampler))
def test_speed_of_placing_one_sandbox_if_one_node_in_a_hundred_is_eligible(
    benchmark: Benchmark, sampler: Sampler
) -> None:
    fleet = a_loaded_fleet(10_000, labelled=100)
    requirements = some_requirements(divides_cpu=True, constraints=Constraints(node_selector=(("pick", "me"),)))

    benchmark(place_and_release, fleet, requirements, Random(0), parameters_of(sampler))


@pytest.mark.parametrize("sampler", list(Sampler))
def test_speed_of_finding_no_room_on_300_unequal_nodes(benchmark, sampler):
    sizes = [an_allocatable(8_000, 32 * GIB)] * 240 + [an_allocatable(64_000, 256 * GIB)] * 60
    fleet = a_fleet(*(a_node(f"n{number}", allocatable=size) for number, size in enumerate(sizes)))
    too_large = some_requirements(1_000, 512 * GIB)

    benchmark(place, fleet, "sandbox.1", too_large, parameters=parameters_of(sampler), rng=Random(0), now_s=NOW_S)


@pytest.mark.parametrize("node_count", [10, 1_000, 10_000])
def test_speed_of_placing_100_sandboxes_with_a_target_load(benchmark: Benchmark, node_count: int) -> None:
    """Compare the means, because a large cluster orders its nodes only now and then."""
    fleet = a_loaded_fleet(node_count, labelled=0)
    rng = Random(0)
    requirements = some_requirements(divides_cpu=True)
    parameters = replace(parameters_of(Sampler.DECK), target_load_percent=75)

    benchmark(lambda: [place_and_release(fleet, requirements, rng, parameters) for _ in range(100)])


def test_speed_of_placing_one_sandbox_if_all_nodes_are_compared(benchmark: Benchmark) -> None:
    fleet = a_loaded_fleet(10_000, labelled=10_000)

    benchmark(
        place_and_release, fleet, some_requirements(divides_cpu=True), Random(0), parameters_of(Sampler.DECK, None)
    )


@pytest.mark.parametrize("image_locality", [False, True])
def test_speed_of_placing_one_sandbox_on_1000_nodes_that_have_50_images_each(benchmark, image_locality):
    fleet = a_loaded_fleet(1_000, labelled=0)
    rng = Random(0)
    for number in range(1_000):
        fleet.images.set_listed(f"n{number}", {f"image-{each}": 2 * 10**9 for each in rng.sample(range(5_000), 50)})
    every = cycle(replace(some_requirements(divides_cpu=True), images=(f"image-{each}",)) for each in range(5_000))
    parameters = replace(parameters_of(Sampler.DECK), image_locality=image_locality)
    # `itertools.cycle` builds its items during the first pass, so make that pass before the timing starts.
    for _ in range(5_000):
        next(every)

    benchmark(lambda: place_and_release(fleet, next(every), rng, parameters))


@pytest.mark.parametrize("used_cpu", [0, 8_000], ids=["idle", "busy"])
@pytest.mark.parametrize("node_count", [1_000, 10_000])
def test_speed_of_placing_one_sandbox_on_idle_or_busy_nodes(benchmark, node_count, used_cpu):
    fleet = a_loaded_fleet(node_count, labelled=0)
    for uid in fleet.nodes:
        fleet.accept_report(a_report(uid, 3, used=a_size(used_cpu)), NOW_S)

    benchmark(place_and_release, fleet, some_requirements(divides_cpu=True), Random(0), parameters_of(Sampler.DECK))


@pytest.mark.parametrize("guess", ["none", "report", "size", "disk"])
@pytest.mark.parametrize("target_load_percent", [0, 75])
def test_speed_of_placing_100_sandboxes_with_a_guess_against_1000_nodes(benchmark, target_load_percent, guess):
    fleet = a_loaded_fleet(1_000, labelled=0)
    images = dict.fromkeys(map(str, range(26)), 12 * 10**8 if guess == "disk" else 10**8)
    for node in fleet.nodes.values():
        fleet.images.set_listed(node.facts.name, images)
        fleet.images.add_pod(ImageUse(node.facts.name, tuple(images), Presence.PRESENT))
        if guess == "report":
            fleet.accept_report(a_report(node.facts.uid, 3), NOW_S)
    requests = Requests(250, GIB, ephemeral_storage_bytes=1, memory_burst_bytes=40 * GIB if guess == "size" else GIB)
    requirements = replace(some_requirements(requests=requests), images=("0",))
    parameters = replace(parameters_of(Sampler.DECK), target_load_percent=target_load_percent)
    rng = Random(0)

    benchmark(lambda: [place_and_release(fleet, requirements, rng, parameters) for _ in range(100)])


@pytest.mark.parametrize("waiting", [0, 1_000])
def test_speed_of_a_reconcile_beside_sandboxes_that_wait_for_other_nodes(benchmark, waiting):
    with asyncio.Runner() as runner:
        harness = Harness(a_loaded_fleet(100, labelled=0))
        numbers = count()
        for number in range(waiting):
            runner.run(harness.step(harness.apply(f"w{number}", placement={"nodeSelector": {"no": str(number)}})))

        benchmark.pedantic(lambda: runner.run(harness.step(harness.apply(f"s{next(numbers)}"))), rounds=500)
