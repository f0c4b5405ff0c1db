"""Tests complete simulations in which an autoscaler adds and removes nodes."""

from dataclasses import replace

import pytest

from sandberth.core.accounting.modes import AccountingMode
from sandberth.lab.sim.distributions import MICROSECONDS, Distribution, fixed
from sandberth.lab.sim.engine import simulate
from sandberth.lab.sim.runs import autoscaler_result
from sandberth.lab.sim.scenarios import SCENARIOS
from sandberth.lab.sim.settings import SimulationSettings
from sandberth.lab.sim.workload import FIRST_MIDNIGHT_SECONDS, requests

DAY = SCENARIOS["day"]
# The burst fills three nodes and a part of the fourth.
BURST = SimulationSettings(
    autoscaler=True, node_cpu=(8,), noise=0, rate=0, burst=100, lifetime=fixed(295), duration=600
)


def test_autoscaler_buys_nodes_for_waiting_sandboxes_and_removes_all_empty_ones_but_one():
    outcome = simulate(BURST, AccountingMode.OPTIMISTIC, 0)

    nodes = {scan.seconds: scan.nodes for scan in outcome.scans}
    assert [nodes[seconds] for seconds in (0, 10, 410, 420, 480, 490, 600)] == [1, 4, 4, 3, 3, 1, 1]
    result = autoscaler_result([outcome])
    assert result["filled_node_hours"] == pytest.approx(100 * 295 / 32 / 3600, rel=0.03)
    assert (result["waited"], outcome.tally.ended) == (0.68, 100)


def test_autoscaler_buys_no_more_than_the_given_number_of_nodes():
    assert max(scan.nodes for scan in simulate(replace(BURST, nodes=2), AccountingMode.OPTIMISTIC, 0).scans) == 2


def test_daily_rate_is_five_times_as_high_at_noon_as_at_midnight_and_lifetimes_are_capped():
    made = list(requests(replace(DAY, rate=0.2, max_lifetime=600), 0))

    midnight, noon = (
        sum(abs(each.at_us / MICROSECONDS - seconds) < 3600 for each in made)
        for seconds in (FIRST_MIDNIGHT_SECONDS, 4 * 3600)
    )
    assert noon / midnight == pytest.approx(5, rel=0.2)
    assert max(each.lifetime_us for each in made) == 600 * MICROSECONDS


@pytest.mark.slow
def test_nodes_of_a_burst_run_empty_under_a_light_load_only_with_a_target_load():
    settings = replace(BURST, burst=320, rate=0.2, lifetime=Distribution("exp", 300), duration=3000, target_load=75)
    settings = replace(settings, usage_ratio=DAY.usage_ratio)

    off, on = (simulate(each, AccountingMode.OPTIMISTIC, 0).scans[-1].nodes for each in settings.variants)

    assert on <= 4
    assert off >= 9
