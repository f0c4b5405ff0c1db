"""Tests how node reports are ordered and when they expire."""

import pytest

from sandberth.core.accounting.account import Account
from sandberth.core.nodes.report import Freshness
from tests.support.builders import NOW_S, a_report


def freshness_after(age_seconds: float, interval_seconds: float) -> Freshness:
    account = Account("uid-of-node-a", "node-a")
    account.take_report(a_report(interval_seconds=interval_seconds), NOW_S)
    return account.freshness(NOW_S + age_seconds)


@pytest.mark.parametrize(
    ("age_seconds", "freshness"),
    [
        (0.0, Freshness.FRESH),
        (60.0, Freshness.FRESH),
        (60.1, Freshness.USAGE_EXPIRED),
        (200.0, Freshness.USAGE_EXPIRED),
        (200.1, Freshness.STALE),
        (-1.0, Freshness.FRESH),
    ],
)
def test_reported_usage_expires_after_three_report_intervals_and_the_whole_report_after_ten(
    age_seconds: float, freshness: Freshness
) -> None:
    assert freshness_after(age_seconds, 20.0) is freshness


def test_node_report_expires_according_to_the_interval_that_it_states() -> None:
    assert freshness_after(11.0, 1.0) is Freshness.STALE
    assert freshness_after(11.0, 60.0) is Freshness.FRESH


@pytest.mark.parametrize("interval_seconds", [0.0, -5.0])
def test_node_report_that_states_an_interval_of_zero_or_less_goes_stale_as_if_it_stated_one_second(
    interval_seconds: float,
) -> None:
    assert freshness_after(3.0, interval_seconds) is Freshness.FRESH
    assert freshness_after(10.5, interval_seconds) is Freshness.STALE


def test_node_reports_are_ordered_by_the_reporters_restart_counter_and_then_by_sequence_number() -> None:
    assert a_report(epoch=2, sequence=1).version > a_report(epoch=1, sequence=9).version
    assert a_report(epoch=1, sequence=10).version > a_report(epoch=1, sequence=9).version
