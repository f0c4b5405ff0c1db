"""Tests that `explain` prints the figures with which placement has rejected a node."""

import pytest

from sandberth.cli.inspection.analysis.obstacles import obstacles
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.fleet import Node
from tests.support.builders import GIB, NOW_S
from tests.support.pressure import BURSTING, ON, fleet_of, report, run, why_not


@pytest.fixture
def fleet():
    """A node of 10Gi, whose eight steady Sandboxes reserve 1Gi each and use 2Gi in all."""
    fleet = fleet_of("a")
    figures = {f"box-{number}": GIB // 4 for number in range(8)}
    for name in figures:
        run(fleet, name, BURSTING)
    report(fleet, used_gib=2, figures=figures, age=100)
    report(fleet, used_gib=2, figures=figures)
    return fleet


def obstacle_at(fleet, now_s):
    assert why_not(fleet, now_s=now_s) is Rejection.MEMORY_CEILING
    (obstacle,) = obstacles({Rejection.MEMORY_CEILING: [fleet.by_name("a")]}, BURSTING, ON, now_s)
    return obstacle


def test_node_whose_report_no_longer_counts_is_shown_with_the_usage_that_placement_assumes(fleet):
    obstacle = obstacle_at(fleet, NOW_S + 11 * 60)

    assert obstacle.lacking == "a would use 8Gi of memory; its ceiling of 8Gi leaves no room for 1Gi more"
    assert obstacle.remedy.startswith("wait for the node to report its usage")


def test_placement_and_explain_take_a_ceiling_from_the_same_function(fleet, monkeypatch):
    assert why_not(fleet) is None

    monkeypatch.setattr(Node, "usage_ceiling", lambda *_: 2 * GIB)

    assert "would use 2Gi of memory; its ceiling of 2Gi" in obstacle_at(fleet, NOW_S).lacking
