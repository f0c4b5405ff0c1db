"""Runs the simulator's whole day with an autoscaler."""

import pytest

from sandberth.lab.sim.runs import as_json, run_all
from sandberth.lab.sim.scenarios import SCENARIOS

pytestmark = [pytest.mark.integration, pytest.mark.soak, pytest.mark.timeout(1200)]
DAY = SCENARIOS["day"]


def test_target_load_saves_node_hours_over_a_day_without_filling_a_node():
    off, on = (each["autoscaler"] for each in as_json(DAY, run_all(DAY))["results"].values())

    # Over ten seeds the ratio is 0.78, with a standard deviation of 0.024. The limit allows one seed three of those.
    assert on["node_hours"] <= 0.85 * off["node_hours"]
    assert on["busiest"] <= 0.88
