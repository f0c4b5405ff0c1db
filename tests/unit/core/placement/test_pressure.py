"""Placement avoids nodes that really use their memory or CPU, whatever their Pods have reserved."""

from dataclasses import replace
from random import Random

import pytest

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.eligibility import admits_claim, can_ever_fit
from sandberth.core.placement.preemption import Demand, PreemptionPlan
from sandberth.core.placement.sampling import Sampler
from sandberth.core.requests import ContainerResources, PodShape, effective_requests
from sandberth.core.resources import Requests
from sandberth.core.usage.profiles import MEMORY
from tests.support.builders import (
    GIB,
    NOW_S,
    some_requirements,
)
from tests.support.placing import choose, choose_among
from tests.support.pressure import BURSTING, ON, ONE_SIZE, fill, fleet_of, report, run, why_not


def overcommitted(used_gib, **options):
    """The Sandboxes are in another namespace, so a new one counts with its reservation."""
    fleet = fleet_of("a")
    run(fleet, "first", BURSTING, namespace="other", **options)
    run(fleet, "second", BURSTING, namespace="other", **options)
    report(fleet, used_gib=used_gib)
    return fleet


def container(request=None, limit=None, **fields):
    requests = {} if request is None else {"memory": f"{request}Gi"}
    limits = {} if limit is None else {"memory": f"{limit}Gi"}
    return ContainerResources(requests, limits, **fields)


@pytest.mark.parametrize(
    ("pod", "burst_gib"),
    [
        (PodShape([container(1, 4)]), 3),
        (PodShape([container(1)]), 0),
        (PodShape([container(limit=4)]), 0),
        (PodShape([ContainerResources({"memory": "1024Mi"}, {"memory": "1Gi"})]), 0),
        (PodShape([container(1, 4), container(2)], overhead={"memory": "1Gi"}), 3),
        (PodShape([container(1, 2)], [container(1, 8)]), 7),
        (PodShape([container(1, 2)], [container(1, 8, is_sidecar=True)]), 8),
        (PodShape([container(1, 4), container(1, 4)], limits={"memory": "5Gi"}), 3),
        (PodShape([container()], requests={"memory": "1Gi"}, limits={"memory": "5Gi"}), 4),
    ],
)
def test_burst_is_what_the_memory_limits_add_to_the_effective_request(pod, burst_gib):
    assert effective_requests(pod).memory_burst_bytes == burst_gib * GIB


@pytest.mark.parametrize("requirements", [BURSTING, ONE_SIZE])
@pytest.mark.parametrize(("used_gib", "why"), [(7, None), (7.01, Rejection.MEMORY_CEILING)])
def test_overcommitted_node_takes_no_sandbox_above_the_ceiling(requirements, used_gib, why):
    fleet = overcommitted(used_gib)

    assert why_not(fleet, requirements) is why
    assert admits_claim(fleet.by_name("a"), requirements, ON, NOW_S) is (why is None)


@pytest.mark.parametrize("percent", [0, 100])
def test_ceiling_follows_its_flag(percent):
    assert why_not(overcommitted(9), parameters=replace(ON, memory_ceiling_percent=percent)) is None


def test_measurement_keeps_a_node_closed_for_only_ten_minutes():
    fleet = overcommitted(0)
    report(fleet, used_gib=9, figures={})

    assert why_not(fleet, now_s=NOW_S + 599) is Rejection.MEMORY_CEILING
    assert why_not(fleet, now_s=NOW_S + 601) is None


def test_sandbox_that_reserves_more_than_the_ceiling_gets_an_empty_node():
    fleet = fleet_of("a")
    report(fleet, used_gib=0.5)

    large = some_requirements(100, 9 * GIB, requests=Requests(100, 9 * GIB, memory_burst_bytes=9 * GIB))
    assert why_not(fleet, large) is None


def test_node_whose_report_has_no_usage_fills_up_to_the_ceiling_by_reservations():
    assert len(fill(fleet_of("a"), BURSTING)) == 8


def test_sandboxes_with_one_size_fill_a_node_beside_another_pod_with_a_high_limit():
    fleet = fleet_of("a")
    run(fleet, "other", BURSTING, is_sandbox=False)
    report(fleet, used_gib=9)

    assert why_not(fleet, BURSTING) is None
    assert len(fill(fleet, ONE_SIZE)) == 9
    assert why_not(fleet, BURSTING) is Rejection.MEMORY


def test_sandbox_that_would_overcommit_a_node_waits_above_the_ceiling():
    fleet = fleet_of("a")
    run(fleet, "large", some_requirements(100, 8 * GIB))
    report(fleet, used_gib=8.5)

    assert (why_not(fleet, BURSTING), why_not(fleet, ONE_SIZE)) == (Rejection.MEMORY_CEILING, None)


@pytest.mark.parametrize("mode", list(AccountingMode))
def test_burst_stops_at_the_ceiling_and_an_ended_sandbox_takes_only_its_own_use_along(mode):
    fleet = overcommitted(5.5)
    report(fleet, used_gib=5.5, figures={"first": GIB, "second": 9 * GIB // 2})
    fleet.ledger.pod_ended("first", "first", "a")

    assert len(fill(fleet, BURSTING, replace(ON, mode=mode))) == 3


@pytest.mark.parametrize("complete", [True, False])
@pytest.mark.parametrize(("age", "why"), [(59, Rejection.MEMORY_CEILING), (60, None)])
def test_idle_sandbox_counts_with_its_reservation_until_it_has_run_for_a_minute(complete, age, why):
    fleet = fleet_of("a")
    idle = {"used_gib": 6.5, "complete": complete, "figures": {"first": 0}}
    run(fleet, "first", BURSTING, starting=True)
    report(fleet, **idle, age=100)
    run(fleet, "first", BURSTING)
    report(fleet, **idle, age=age)

    report(fleet, **idle)

    assert why_not(fleet) is why


def test_young_sandboxes_that_are_measured_do_not_count_twice():
    assert overcommitted(2).by_name("a").usage.forecast(MEMORY, NOW_S).expected == 2 * GIB


def test_new_sandboxes_count_with_what_older_ones_use():
    fleet = fleet_of("a")
    run(fleet, "first", BURSTING)
    for age in (60, 0):
        report(fleet, used_gib=2, age=age)

    assert len(fill(fleet, BURSTING)) == 3


def test_full_node_stays_closed_after_a_report_without_usage():
    fleet = overcommitted(9)

    report(fleet, used_gib=None)

    assert why_not(fleet, now_s=NOW_S + 599) is Rejection.MEMORY_CEILING


@pytest.mark.parametrize("last_report", [{"used_gib": None}, {"age": 61}], ids=["no usage", "silent"])
def test_node_without_a_fresh_measurement_gets_nothing_while_the_others_are_lightly_loaded(last_report):
    fleet = fleet_of(*"abcdefghij")
    for node in "abcdefghij":
        report(fleet, node, used_cpu=2_000)
    report(fleet, "a", used_cpu=2_000, **last_report)

    assert "a" not in fill(fleet, ONE_SIZE, max_sandboxes=45)


def test_waiting_warm_pod_counts_with_its_reservation_only_once_it_is_claimed():
    fleet = overcommitted(6.5, warm=True)
    run(fleet, "newest", BURSTING, warm=True)
    assert why_not(fleet) is None

    fleet.ledger.set_warm("first", warm=False)

    assert why_not(fleet) is Rejection.MEMORY_CEILING


def test_node_that_is_full_of_warm_pods_names_the_ceiling_only_to_a_sandbox_that_could_fit():
    fleet = overcommitted(9)
    for number in range(8):
        run(fleet, f"warm-{number}", BURSTING, warm=True)

    assert why_not(fleet) is Rejection.MEMORY_CEILING
    assert why_not(fleet, some_requirements(100, 32 * GIB)) is Rejection.MEMORY
    assert can_ever_fit(fleet.by_name("a"), BURSTING, frozenset(), ON, NOW_S)


def test_idle_node_does_not_blame_the_ceiling_for_a_sandbox_that_needs_another_node():
    assert why_not(overcommitted(0.5), some_requirements(100, 32 * GIB)) is Rejection.MEMORY


@pytest.mark.parametrize(("others_are_warm", "victims"), [(True, 2), (False, 0)])
def test_warm_pods_give_way_above_the_ceiling_only_if_their_limits_make_it_apply(others_are_warm, victims):
    fleet = overcommitted(8.5, warm=others_are_warm)
    run(fleet, "warm", BURSTING, warm=True)
    plan = PreemptionPlan(fleet, ON, now_s=NOW_S)

    assert plan.add(Demand(ONE_SIZE)) is others_are_warm
    assert len(plan.victims) == victims


@pytest.mark.parametrize("target_load_percent", [0, 50])
def test_node_with_load_that_no_request_shows_is_used_only_when_the_others_are_busy_too(target_load_percent):
    fleet = fleet_of("a", "b", "c")
    sandbox = some_requirements(1_000, 1, divides_cpu=True)
    run(fleet, "first", sandbox, "b")
    report(fleet, "b", used_cpu=1_000)
    report(fleet, "c")
    report(fleet, "a", used_cpu=7_600)

    nodes = fill(fleet, sandbox, replace(ON, target_load_percent=target_load_percent))

    assert 15 <= nodes.index("a") < 20


@pytest.mark.parametrize(
    ("used_cpu", "mode", "winner"),
    [
        (7_200, AccountingMode.OPTIMISTIC, "b"),
        (7_100, AccountingMode.OPTIMISTIC, "a"),
        (7_200, AccountingMode.METRICS, "a"),
    ],
)
def test_busy_node_loses_to_one_with_a_higher_score(used_cpu, mode, winner):
    fleet = fleet_of("a", "b")
    parameters = replace(ON, mode=mode)
    for node, cpu in {"a": 8_000, "b": 24_000}.items():
        run(fleet, node, some_requirements(cpu, GIB, requests=Requests(100)), node)
    report(fleet, "a", used_cpu=used_cpu)
    report(fleet, "b")

    among = choose_among(fleet, {"a", "b"}, ONE_SIZE, usable=bool, parameters=parameters, rng=Random(1), now_s=NOW_S)

    assert [among.chosen.node.facts.name] == fill(fleet, ONE_SIZE, parameters, max_sandboxes=1) == [winner]


def test_burst_does_not_pile_up_on_the_only_node_that_was_not_busy():
    fleet = fleet_of("a", "b", "new")
    for node in "ab":
        run(fleet, node, some_requirements(8_000, GIB, requests=Requests(2_000)), node)
        report(fleet, node, used_cpu=8_000)
    report(fleet, "new")

    nodes = fill(fleet, some_requirements(1_000, 1, divides_cpu=True), max_sandboxes=20)

    assert nodes.count("new") in {12, 13}


def test_burst_on_busy_nodes_reaches_them_all_with_the_deck_sampler():
    names = "abcdefghijklmnopqrst"
    fleet = fleet_of(*names)
    sandbox = some_requirements(100, 1)
    deck = replace(ON, sampler=Sampler.DECK)
    for _ in range(5):
        choose(fleet, sandbox, parameters=deck, rng=Random(1), now_s=NOW_S)  # This leaves half a deck.
    for node in names:
        report(fleet, node, used_cpu=8_000)

    assert set(fill(fleet, sandbox, deck, max_sandboxes=200)) == set(names)
