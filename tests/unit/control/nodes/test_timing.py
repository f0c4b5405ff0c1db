"""Tests the rounds in which nodes take turns, and when a condition counts as flapping."""

from itertools import pairwise

import pytest

from sandberth.control.nodes.flapping import ConditionHistory
from sandberth.control.nodes.rounds import Round


def test_turns_are_spread_over_the_period_and_repeat_with_it():
    turns = Round(100)
    nodes = [f"node-{number}" for number in range(20)]
    turns_s = {node: [] for node in nodes}

    for now_s in range(300):
        for node in turns.take_due(nodes, now_s):
            turns_s[node].append(now_s)

    firsts = sorted(times[0] for times in turns_s.values())
    assert all(times == [times[0], times[0] + 100, times[0] + 200] for times in turns_s.values())
    assert all(2 <= later - earlier <= 10 for earlier, later in pairwise(firsts))


def test_turn_comes_within_the_first_period():
    turns = Round(1)

    assert turns.take_due(["a"], 0) == []
    assert turns.take_due(["a"], 1) == ["a"]


def test_node_that_has_missed_several_turns_gets_one_and_keeps_its_place():
    turns = Round(10)
    first_s = next(now_s for now_s in range(11) if turns.take_due(["a"], now_s))

    due = [now_s - first_s for now_s in range(first_s + 34, first_s + 51) if turns.take_due(["a"], now_s)]

    assert due == [34, 40, 50]


@pytest.mark.parametrize(
    ("changes_s", "now_s", "expected"),
    [
        pytest.param([1, 2], 2, False, id="there and back"),
        pytest.param([1, 30, 31], 60.5, True, id="three changes in a minute"),
        pytest.param([1, 30, 31], 61, False, id="the first is a minute old"),
        pytest.param([1, 100, 101, 102], 102, True, id="only the last three count"),
    ],
)
def test_condition_flaps_from_its_third_change_in_a_minute(changes_s, now_s, expected):
    history = ConditionHistory()
    assert history.observe("first", 0)

    for at_s in changes_s:
        assert history.observe(at_s, at_s)
        assert not history.observe(at_s, at_s)

    assert history.is_flapping(now_s) is expected
