"""Runs the simulator's whole day with an autoscaler."""

import pytest

from sandberth.lab.sim.runs import as_json, run_all
from sandberth.lab.sim.scenarios import SCENARIOS

pytestmark = [pytest.mark.integration, pytest.mark.soak]
DAY = SCENARIOS["day"]


def test_target_load_saves_a_fifth_of_the_node_hours_of_a_day_without_filling_a_node():
    off, on = (each["autoscaler"] for each in as_json(DAY, run_all(DAY))["results"].values())

    assert on["node_hours"] <= 0.8 * off["node_hours"]
    assert on["busiest"] <= 0.88
