"""Tests how a node's CPU usage is estimated between reports, and how the ratio of used to allocated CPU is learned."""

from dataclasses import replace
from random import Random

import pytest

from sandberth.core.accounting.ledger import Ledger
from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.report import Report
from sandberth.core.placement.fleet import Fleet
from sandberth.core.placement.parameters import Parameters
from sandberth.core.resources import Requests
from sandberth.core.usage.forecast import Forecast
from sandberth.core.usage.profiles import CPU
from tests.support.builders import (
    NOW_S,
    a_fleet,
    a_node,
    a_pod,
    a_report,
    a_size,
    an_allocatable,
    some_requests,
    some_requirements,
)
from tests.support.placing import choose

NODE = "uid-of-node-a"


@pytest.fixture
def fleet():
    fleet = Fleet(Ledger())
    fleet.observe_node(a_node("node-a"))
    return fleet


@pytest.fixture
def usage(fleet):
    return fleet.nodes[NODE].usage


def a_report_listing(used: int, *attempts: str, sequence: int = 1, allocated: int | None = None) -> Report:
    """Return a node report that lists sandboxes of 1000 millicores each."""
    size = a_size(1_000 * len(attempts) if allocated is None else allocated)
    sandboxes = dict.fromkeys(attempts, a_size(1_000))
    return a_report(NODE, sequence, allocated=size, used=a_size(used), sandboxes=sandboxes)


def hold(fleet, *attempts: str) -> None:
    for attempt in attempts:
        fleet.ledger.pod_observed(a_pod(attempt, pod_uid=f"pod-of-{attempt}", nominal=a_size(1_000)))


def expected_cpu(usage, now_s=NOW_S):
    """Return the estimate in which new Sandboxes use what the others have shown so far."""
    return usage.forecast(CPU, now_s).learned


def test_new_node_has_no_usage(usage):
    assert usage.forecast(CPU, NOW_S).expected == 0


def test_reported_usage_counts_only_while_the_report_is_fresh(fleet, usage) -> None:
    assert usage.measured_cpu(NOW_S) == 0
    fleet.accept_report(a_report(NODE, used=a_size(800)), NOW_S)

    assert [usage.measured_cpu(NOW_S + age) for age in (0, 600, 600.1)] == [800, 800, 0]


def test_node_cpu_usage_is_zero_if_the_report_contains_no_usage(fleet, usage) -> None:
    fleet.accept_report(a_report(NODE, used=None), NOW_S)

    assert usage.measured_cpu(NOW_S) == 0


@pytest.mark.parametrize(("system_cpu", "expected"), [(200, 2_800), (2_500, 1_000), (None, 1_000)])
def test_reservation_of_the_system_covers_only_what_runs_outside_pods(fleet, usage, system_cpu, expected):
    fleet.observe_node(a_node("node-a", allocatable=replace(an_allocatable(), system_cpu_millicores=2_000)))

    fleet.accept_report(replace(a_report(NODE, used=a_size(3_000)), system_cpu=system_cpu), NOW_S)

    assert usage.forecast(CPU, NOW_S).background == expected


# --- Projected CPU usage ---


def test_projected_cpu_usage_rises_for_sandboxes_added_since_the_last_node_report(fleet, usage) -> None:
    hold(fleet, "a.1", "b.1")
    fleet.accept_report(a_report_listing(1_200, "a.1", "b.1"), NOW_S)
    fleet.ledger.reserve("c.1", NODE, a_size(1_000), some_requests(a_size(1_000)))

    assert usage.measured_cpu(NOW_S) == 1_200
    assert usage.forecast(CPU, NOW_S) == Forecast(background=0, measured=1_200, growth_of_new_pods=600, margin=1_200)


def test_projected_cpu_usage_falls_for_sandboxes_that_ended_since_the_last_node_report(fleet, usage) -> None:
    hold(fleet, "a.1", "b.1")
    fleet.accept_report(a_report_listing(1_200, "a.1", "b.1"), NOW_S)
    fleet.ledger.pod_ended("pod-of-a.1", "a.1", "node-a")

    assert expected_cpu(usage) == 600


def test_projected_usage_equals_the_reported_usage_if_nothing_changed(fleet, usage) -> None:
    hold(fleet, "a.1")
    fleet.ledger.pod_observed(a_pod(None, pod_uid="foreign", nominal=a_size(3_000)))

    fleet.accept_report(a_report_listing(700, "a.1", "seen-by-the-node-alone.1", allocated=5_000), NOW_S)

    assert expected_cpu(usage) == 700


def test_projected_cpu_usage_counts_pods_that_started_or_ended_while_a_node_report_was_in_transit(fleet, usage) -> None:
    """Two Pods are created and one ends after the node takes its snapshot, but before the report arrives."""
    hold(fleet, "old.1", "young.1")
    fleet.ledger.pod_ended("pod-of-old.1", "old.1", "node-a")
    hold(fleet, "younger.1")

    fleet.accept_report(a_report_listing(900, "old.1"), NOW_S)

    assert usage.forecast(CPU, NOW_S) == Forecast(background=0, measured=0, growth_of_new_pods=0, margin=2_000)


def test_projected_cpu_usage_does_not_count_sandboxes_again_if_a_node_report_lists_them_incompletely(
    fleet, usage
) -> None:
    hold(fleet, "a.1", "b.1")
    fleet.accept_report(a_report(NODE, used=a_size(900), complete=False), NOW_S)
    assert expected_cpu(usage) == 900

    hold(fleet, "c.1")

    assert expected_cpu(usage) == 1_350


def test_projected_cpu_usage_is_estimated_from_allocated_cpu_once_the_last_report_is_too_old(fleet, usage) -> None:
    hold(fleet, "a.1", "b.1")
    fleet.accept_report(a_report_listing(700, "a.1", "b.1"), NOW_S)

    assert expected_cpu(usage, NOW_S + 600.1) == 700
    assert usage.measured_cpu(NOW_S + 600.1) == 0


def test_projected_usage_follows_the_sizes_if_there_is_no_measurement(fleet, usage) -> None:
    fleet.accept_report(a_report(NODE), NOW_S)
    hold(fleet, "a.1")

    assert usage.forecast(CPU, NOW_S).expected == 1_000


def test_node_score_uses_projected_cpu_usage_only_if_its_flag_is_enabled() -> None:
    fleet = a_fleet(*(a_node(f"n{number}") for number in range(2)))
    for number, used in enumerate((900, 1_000)):
        report = a_report(f"uid-of-n{number}", 2, used=a_size(used))
        fleet.accept_report(report, NOW_S)
    fleet.ledger.reserve("s.1", "uid-of-n0", a_size(1_000), Requests())

    def score_of(*, projected: bool) -> float:
        parameters = Parameters(None, mode=AccountingMode.METRICS, projected_usage=projected)
        decision = choose(fleet, some_requirements(1_000), parameters=parameters, rng=Random(0), now_s=NOW_S)
        return next(c.score for c in decision.candidates if c.node.facts.name == "n0")

    assert score_of(projected=False) == (1_000 + 450) / 32_000
    assert score_of(projected=True) == (1_000 + 950) / 32_000


# --- Learning the ratio of used to allocated CPU ---


def learned(fleet):
    return fleet.usage.estimate(CPU, some_requirements().profile).learned


@pytest.mark.parametrize(("used", "expected"), [(300, 300), (10**15, 1_000), (0, 0)])
def test_learned_usage_is_at_most_the_size(fleet, used, expected):
    hold(fleet, "a.1")

    fleet.accept_report(replace(a_report_listing(used, "a.1"), sandbox_cpu={"a.1": used}), NOW_S)

    assert learned(fleet) == expected


def test_implausible_report_has_no_lasting_effect(fleet):
    hold(fleet, "a.1")

    for sequence in range(1, 150):
        now_s = NOW_S + 20 * sequence
        fleet.accept_report(a_report_listing(10**15 if sequence == 9 else 300, "a.1", sequence=sequence), now_s)

    assert learned(fleet) == pytest.approx(300, abs=5)


def test_report_that_arrives_out_of_order_teaches_nothing(fleet):
    hold(fleet, "a.1")
    fleet.accept_report(a_report_listing(300, "a.1", sequence=5), NOW_S)
    fleet.accept_report(a_report_listing(900, "a.1", sequence=4), NOW_S)

    assert learned(fleet) == 300


def test_warm_pods_do_not_dilute_what_is_learned(fleet):
    hold(fleet, *"abcd")
    for attempt in "bcd":
        fleet.ledger.set_warm(attempt, warm=True)

    fleet.accept_report(a_report_listing(800, *"abcd"), NOW_S)

    assert learned(fleet) == 800
