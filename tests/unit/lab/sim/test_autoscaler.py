"""Tests complete simulations in which an autoscaler adds and removes nodes."""

from dataclasses import replace

import pytest

from sandberth.core.modes import AccountingMode
from sandberth.lab.sim.distributions import MICROSECONDS, fixed
from sandberth.lab.sim.engine import simulate
from sandberth.lab.sim.runs import as_json, autoscaler_result, run_all
from sandberth.lab.sim.scenarios import SCENARIOS
from sandberth.lab.sim.settings import Settings
from sandberth.lab.sim.workload import FIRST_MIDNIGHT_SECONDS, requests

DAY = SCENARIOS["day"]
# The burst fills three nodes and a part of the fourth.
BURST = Settings(autoscaler=True, node_cpu=(8,), noise=0, rate=0, burst=100, lifetime=fixed(295), duration=600)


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


def test_target_load_saves_a_fifth_of_the_node_hours_while_the_load_falls():
    evening = replace(DAY, duration=12 * 3600, measure_after=4 * 3600, rate=0.4, nodes=12)

    off, on = (each["autoscaler"] for each in as_json(evening, run_all(evening, workers=1))["results"].values())

    assert on["node_hours"] <= 0.8 * off["node_hours"]
    assert on["busiest"] <= 0.88
