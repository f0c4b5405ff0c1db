"""Tests complete simulations in which Pods wait for their images."""

from collections import Counter
from dataclasses import replace

import pytest

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.images import Presence
from sandberth.flags import Flags
from sandberth.lab.sim.distributions import MICROSECONDS, fixed
from sandberth.lab.sim.engine import simulate
from sandberth.lab.sim.lifecycle import Lifecycle
from sandberth.lab.sim.nodeevents import NodeEvents
from sandberth.lab.sim.runs import as_json, run_all
from sandberth.lab.sim.scenarios import SCENARIOS
from sandberth.lab.sim.settings import SimulationSettings
from sandberth.lab.sim.workload import requests
from sandberth.lab.sim.world import World
from tests.support.flagvalues import ARTICLE

EVALUATION = SCENARIOS["evaluation"]
ONE_POD = SimulationSettings(
    nodes=1,
    noise=0,
    rate=0,
    burst=1,
    images=1,
    create_latency=fixed(0),
    accounting=(AccountingMode.OPTIMISTIC,),
    image_locality=True,
)


def started_world(settings):
    world = World(settings, AccountingMode.OPTIMISTIC, 0)
    lifecycle = Lifecycle(world)
    NodeEvents(world, lifecycle).start()
    lifecycle.start()
    return world


def run_until(world, seconds):
    world.clock.run(round(seconds * MICROSECONDS), lambda: False, None)


@pytest.mark.slow
def test_image_locality_avoids_most_pulls_and_most_waiting_in_a_simulated_ai_evaluation():
    off, on = as_json(EVALUATION, run_all(EVALUATION))["results"].values()

    assert on["images"]["pulls"] <= 0.2 * off["images"]["pulls"]
    assert on["images"]["wait_seconds"]["mean"] <= 0.3 * off["images"]["wait_seconds"]["mean"]
    assert on["max_over_mean"]["mean"] <= 1.45


def test_ai_evaluation_scenario_enables_optimistic_accounting_projected_usage_and_image_locality():
    flags = {
        "sandbox-placement-optimistic-resource-accounting",
        "best-of-k-projected-usage",
        "best-of-k-image-locality",
    }

    parameters = [EVALUATION.variants[-1].parameters(mode) for mode in EVALUATION.accounting]

    expected = ARTICLE.by_key() | dict.fromkeys(flags, "true")
    assert parameters == [Flags.model_validate(expected).parameters]


def test_ai_evaluation_scenario_requests_sandboxes_in_groups_of_8_and_favours_popular_images():
    groups = Counter((request.at_us, request.image) for request in requests(EVALUATION, 0))
    groups_by_image = Counter(image for _, image in groups)

    assert set(groups.values()) == {8}
    assert 800 < len(groups) < 1000
    assert max(groups_by_image.values()) > 15, "equally popular images would get about 2 groups each"


def test_simulated_burst_of_ten_sandboxes_in_groups_of_four_ends_with_a_group_of_two():
    times = Counter(request.at_us for request in requests(replace(ONE_POD, burst=10, group_size=4), 0))

    assert list(times.values()) == [4, 4, 2]


def test_simulated_operator_learns_of_an_image_when_a_pod_runs_it_and_of_its_size_from_the_node_status():
    settings = replace(ONE_POD, pull_seconds=50)
    world = started_world(settings)
    image = next(requests(settings, 0)).image
    images = world.replicas[0].fleet.images
    known = []

    for seconds in (50.1, 50.3, 69, 71):
        run_until(world, seconds)
        known.append((images.presence("node-0", image, seconds), images.size_bytes(image)))

    pulling = Presence.PULLING
    present = Presence.PRESENT
    assert known == [(pulling, None), (present, None), (present, None), (present, 2 * 10**9)]


def test_simulated_pod_holds_its_cpu_during_the_image_pull_but_uses_it_only_afterwards():
    world = started_world(replace(ONE_POD, lifetime=fixed(5)))
    reported = []

    for seconds in (19, 24, 26):
        run_until(world, seconds)
        report = world.nodes[0].report(1, 20)
        reported.append((report.allocated.cpu_millicores, report.used.cpu_millicores))

    assert reported == [(1000, 0), (1000, 1000), (0, 0)]


def test_simulation_does_not_end_before_a_slow_image_pull_finishes():
    tally = simulate(replace(ONE_POD, burst=2, pull_seconds=100), AccountingMode.OPTIMISTIC, 0).tally

    assert (tally.pulls, tally.waits_us) == (1, [100_000_000, 99_500_000])


def test_simulated_image_pull_statistics_exclude_sandboxes_requested_before_the_measurement_starts():
    tally = simulate(replace(ONE_POD, burst=2, measure_after=0.25), AccountingMode.OPTIMISTIC, 0).tally

    assert (tally.measured, tally.pulls, tally.waits_us) == (1, 0, [19_500_000])


def test_simulated_sandbox_that_still_waits_for_its_image_at_the_end_counts_as_not_started():
    settings = replace(ONE_POD, lifetime=fixed(5), duration=10)

    images = as_json(settings, run_all(settings))["results"]["optimistic+locality"]["images"]

    assert (images["started"], images["not_started"], images["wait_seconds"]["mean"]) == (0, 1, None)
