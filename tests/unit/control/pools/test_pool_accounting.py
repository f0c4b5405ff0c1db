"""Tests how warm Pods count in the ledger and the score, and when they are preempted."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from sandberth.control.nodes.metrics import exposition
from sandberth.control.scheduling.quota import quota_victims
from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.constraints import Constraints
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.preemption import Demand, PreemptionPlan
from sandberth.core.usage.profiles import CPU
from sandberth.kube import names
from sandberth.kube.resources.poddecoding import convert_pod
from tests.long.prove.sums import verify_sums
from tests.support.builders import (
    GIB,
    NOW_S,
    a_fleet,
    a_node,
    a_pod,
    a_report,
    a_size,
    an_allocatable,
    hold,
    some_requirements,
)
from tests.support.exposition import value_of
from tests.support.placing import choose, choose_among

EXACT = Parameters(mode=AccountingMode.RECONCILED)


def fleet_with(**warm):
    """Return a fleet whose nodes fit eight Pods of 1 GiB each and hold the given numbers of warm Pods."""
    nodes = [a_node(name, labels={"name": name}, allocatable=an_allocatable(64_000, 8 * GIB)) for name in warm]
    fleet = a_fleet(*nodes)
    for name, count in warm.items():
        for slot in range(count):
            fleet.ledger.pod_observed(a_pod(f"{name}.{slot}", pod_uid=f"{name}-{slot}", node_name=name))
            fleet.ledger.set_warm(f"{name}.{slot}", warm=True)
    return fleet


def test_warm_pod_taken_by_a_sandbox_counts_once_whether_the_node_reports_it_under_its_old_or_new_id():
    fleet = fleet_with(a=1)
    account = fleet.by_name("a").account
    fleet.accept_report(a_report("uid-of-a", 2, allocated=a_size(), sandboxes={"a.0": a_size()}), NOW_S)
    assert (account.warm, account.sandboxes) == (1, 0)

    for sequence, listed in enumerate(["a.0", "box.1", "box.1"], 3):
        fleet.pod_claimed(a_pod("box.1", pod_uid="a-0", node_name="a"))
        assert {account.accounted(mode, NOW_S) for mode in AccountingMode} == {a_size()}
        fleet.accept_report(a_report("uid-of-a", sequence, allocated=a_size(), sandboxes={listed: a_size()}), NOW_S)

    assert (account.warm, account.sandboxes, account.reconciliation.zombies) == (0, 1, 0)
    verify_sums(fleet.ledger)


def test_warm_pods_do_not_count_as_node_load_when_a_new_pod_is_placed():
    fleet = fleet_with(a=6, b=0)
    hold(fleet, "b", pod_uid="busy", nominal=a_size())

    choice = choose(fleet, some_requirements(), parameters=EXACT, rng=Random(1), now_s=NOW_S)

    assert choice.chosen.node.facts.name == "a"


def test_burst_of_warm_pod_claims_balances_node_load_without_waiting_for_a_report():
    fleet = fleet_with(a=8, b=4, c=4)
    claims = Counter()
    rng = Random(1)
    hold(fleet, "c", pod_uid="busy", nominal=a_size(3_000))

    for _ in range(9):
        decision = choose_among(fleet, "abc", some_requirements(), usable=bool, parameters=EXACT, rng=rng, now_s=NOW_S)
        name = decision.chosen.node.facts.name
        fleet.ledger.set_warm(f"{name}.{claims[name]}", warm=False)
        claims[name] += 1

    assert claims == {"a": 4, "b": 4, "c": 1}


@pytest.mark.parametrize(
    ("demand", "victims"),
    [
        (Demand(some_requirements()), {}),
        (Demand(some_requirements(memory_bytes=GIB // 4), count=9), {"a": 2}),
        (Demand(some_requirements(memory_bytes=5 * GIB), count=3), {"a": 5, "b": 4}),
        (Demand(some_requirements(memory_bytes=9 * GIB)), {}),
        (Demand(some_requirements(constraints=Constraints((("name", "a"),))), by_scheduler=True), {"a": 1}),
        (Demand(some_requirements(memory_bytes=2 * GIB), by_scheduler=True, on_every_node=True), {"a": 2, "b": 1}),
    ],
)
def test_preemption_deletes_only_as_many_warm_pods_as_the_new_sandbox_needs(demand, victims):
    fleet = fleet_with(a=8, b=7)
    plan = PreemptionPlan(fleet, EXACT, now_s=NOW_S)

    plan.add(demand)

    victims_by_node = Counter(uid.partition("-")[0] for uid in set(plan.victims))
    assert victims_by_node == victims
    assert [account.warm for account in fleet.ledger.accounts()] == [8, 7]


@pytest.mark.parametrize("leaving", ["a-3", "b-3"])
def test_preemption_prefers_a_warm_pod_that_is_already_being_deleted(leaving):
    plan = PreemptionPlan(fleet_with(a=8, b=8), EXACT, {leaving}, now_s=NOW_S)

    plan.add(Demand(some_requirements()))

    assert plan.victims == [leaving]


@pytest.mark.parametrize(
    ("rejections", "count"),
    [
        ([("pods", 1, 4, 4)] * 3, 3),
        ([("limits.cpu", "2500m", 4, 5)], 2),
        ([("requests.cpu", "500m", 1, 1)], 2),
        ([("limits.cpu", 9, 4, 5), ("count/pods", 1, 4, 4)], 1),
        ([("requests.example.com/gpu", 1, 1, 1)], 0),
        ([("pods", "many", 4, 4)], 0),
    ],
)
def test_preemption_deletes_only_as_many_warm_pods_as_needed_to_fit_the_resource_quota(rejections, count):
    owner = {"apiVersion": names.API_VERSION, "kind": names.SANDBOXPOOL_KIND, "uid": "pool", "controller": True}
    container = {"resources": {"requests": {"cpu": "250m"}, "limits": {"cpu": "1"}}}
    pod = convert_pod({"metadata": {"ownerReferences": [owner]}, "spec": {"containers": [container]}})
    text = "exceeded quota: q, requested: {0}={1}, used: {0}={2}, limited: {0}={3}"
    messages = [text.format(*each) for each in rejections]

    assert len(quota_victims(messages, [pod] * 4)) == count


def test_preemption_chooses_the_least_loaded_node():
    fleet = fleet_with(a=7, b=8)
    hold(fleet, "a", pod_uid="busy", nominal=a_size())
    plan = PreemptionPlan(fleet, EXACT, now_s=NOW_S)

    plan.add(Demand(some_requirements()))

    assert plan.kept == {"uid-of-b"}


def test_warm_pod_adds_to_the_scored_cpu_usage_of_its_node_only_once_a_sandbox_takes_it():
    fleet = fleet_with(a=0)
    fleet.accept_report(a_report("uid-of-a", 2, used=a_size(0)), NOW_S)
    fleet.ledger.pod_observed(a_pod("a.0", node_name="a"))

    for warm, used in ((True, 0), (False, 1_000)):
        fleet.ledger.set_warm("a.0", warm=warm)
        assert fleet.by_name("a").usage.forecast(CPU, NOW_S).scored == used


def test_warm_pods_that_never_start_do_not_use_up_the_cap_on_starting_sandboxes():
    fleet = fleet_with(a=1)
    fleet.ledger.pod_observed(a_pod("a.0", pod_uid="a-0", node_name="a", starting=True))

    assert choose(fleet, some_requirements(), parameters=Parameters(starting_cap=1), rng=Random(1), now_s=NOW_S).chosen
    verify_sums(fleet.ledger)


def test_metric_of_starting_sandboxes_does_not_count_warm_pods():
    fleet = fleet_with(a=2)
    for attempt_id, uid in (("a.0", "a-0"), ("a.1", "a-1"), ("box.1", "box")):
        fleet.ledger.pod_observed(a_pod(attempt_id, pod_uid=uid, node_name="a", starting=True))

    assert value_of(exposition(fleet, NOW_S, EXACT), "sandberth_node_starting_sandboxes", node="a") == 1


def test_metrics_of_a_standby_count_unreported_pods_without_changing_its_ledger():
    fleet = a_fleet(a_node("a"))
    fleet.ledger.pod_observed(a_pod(node_name="a", nominal=a_size(2_000)))
    optimistic = Parameters(mode=AccountingMode.OPTIMISTIC)

    as_standby = exposition(fleet, NOW_S, optimistic, is_standby=True)

    assert value_of(as_standby, "sandberth_node_accounted_cpu_cores", node="a") == 2
    assert fleet.by_name("a").account.optimistic.delta.cpu_millicores == 0


def test_demands_of_both_kinds_never_count_on_the_same_capacity_beside_kept_room():
    fleet = fleet_with(a=7)
    fleet.ledger.pod_observed(replace(a_pod(None, pod_uid="kept", node_name="a"), is_vacancy=True))
    plan = PreemptionPlan(fleet, EXACT, now_s=NOW_S)

    assert plan.add(Demand(some_requirements(memory_bytes=2 * GIB)))
    for gibibytes in (1, 2):
        assert plan.add(Demand(some_requirements(memory_bytes=gibibytes * GIB), by_scheduler=True))

    assert len(plan.victims) == 4
