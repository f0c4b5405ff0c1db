"""Tests placement with a target load. A node holds 8 Sandboxes, so 6 reach the target."""

from collections import Counter
from dataclasses import replace
from itertools import count
from random import Random

import pytest

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.constraints import Constraints, Rejection
from sandberth.core.nodes.facts import Taint
from sandberth.core.nodes.images import ImageUse, Presence
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.spare import needed_nodes
from sandberth.core.resources import Requests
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
    settings_of,
    some_requirements,
)
from tests.support.placing import choose, choose_among, evaluate_all, place

ON = Parameters(mode=AccountingMode.RECONCILED, overcommit_percent=100, target_load_percent=75)
ONE = some_requirements()
IDS = map(str, count())


def nodes(names, **fields):
    """Return nodes in order of age, oldest first."""
    return [a_node(name, created_at=f"{next(IDS):0>9}", **fields) for name in names]


def numbered(how_many):
    return a_fleet(*nodes(f"n{number}" for number in range(how_many)))


def burst(fleet, how_many, requirements=ONE, parameters=ON, now_s=NOW_S):
    rng = Random(1)
    choices = (
        place(fleet, next(IDS), requirements, parameters=parameters, rng=rng, now_s=now_s) for _ in range(how_many)
    )
    return Counter(choice.chosen.node.facts.name for choice in choices)


def run(fleet, **counts):
    for name, how_many in counts.items():
        for _ in range(how_many):
            fleet.ledger.pod_observed(a_pod(next(IDS), pod_uid=next(IDS), node_name=name))


def spare(fleet, requirements=ONE):
    return "".join(node.facts.name for node in needed_nodes(fleet, requirements, ON, NOW_S).spare_nodes())


def choice_in(fleet, requirements=ONE, parameters=ON, **how):
    return choose(fleet, requirements, parameters=parameters, rng=Random(1), now_s=NOW_S, **how)


@pytest.mark.parametrize(("running", "expected"), [(0, "cba"), (5, "cba"), (6, "ba"), (12, "a"), (18, ""), (30, "")])
def test_oldest_nodes_that_carry_the_load_and_one_more_sandbox_are_needed(running, expected):
    fleet = a_fleet(*nodes("dcba"))
    run(fleet, a=running)

    assert spare(fleet) == expected


def test_nodes_of_the_same_second_are_ordered_by_name_in_every_process():
    assert {spare(a_fleet(*map(a_node, order))) for order in ("abc", "cab", "cba")} == {"bc"}


@pytest.mark.parametrize("node_count", [12, 100, 2_000])
def test_burst_fills_the_oldest_nodes_to_the_target_and_no_further(node_count):
    used = burst(numbered(node_count), 60)

    assert used == {f"n{number}": 6 for number in range(10)}


def test_sandboxes_spread_over_the_needed_nodes_by_score():
    fleet = a_fleet(*nodes("abcde"))
    run(fleet, d=6, e=6)

    assert burst(fleet, 6) == {"a": 2, "b": 2, "c": 2}


@pytest.mark.parametrize(
    ("requirements", "allocatable", "overcommit_percent"),
    [
        (some_requirements(100, 4 * GIB), an_allocatable(), 100),
        (some_requirements(100), an_allocatable(pods=8), 100),
        (some_requirements(4_000, divides_cpu=True), an_allocatable(), 400),
        (some_requirements(1_000), an_allocatable(), 400),
        (some_requirements(4_000, requests=Requests(10, GIB)), an_allocatable(), 400),
    ],
    ids=["memory", "pods", "divided-cpu", "requested-cpu", "nominal-cpu"],
)
def test_scarcest_resource_decides_how_many_nodes_are_needed(requirements, allocatable, overcommit_percent):
    fleet = a_fleet(*nodes("abcd", allocatable=allocatable))

    assert burst(fleet, 12, requirements, replace(ON, overcommit_percent=overcommit_percent)) == {"a": 6, "b": 6}


def test_node_counts_with_its_own_size_and_settings():
    fleet = a_fleet(*nodes("a", allocatable=an_allocatable(16_000)), *nodes("bcde"))
    fleet.set_settings("uid-of-b", settings_of(max_sandboxes=4))
    fleet.set_settings("uid-of-c", settings_of(overcommit_percent=50))
    run(fleet, a=12 + 3 + 2)
    assert spare(fleet) == "de"

    run(fleet, a=1)
    assert spare(fleet) == "e"


def test_nodes_that_run_out_of_different_resources_each_count_with_their_scarcest():
    little_memory = an_allocatable(64_000, 8 * GIB)
    little_cpu = an_allocatable(8_000, 256 * GIB)
    fleet = a_fleet(*nodes("a", allocatable=little_memory), *nodes("b", allocatable=little_cpu), *nodes("cd"))
    run(fleet, a=6, b=6)

    assert spare(fleet) == "d"


def test_other_pods_take_room_from_their_node_but_make_no_other_node_needed():
    fleet = numbered(10)
    for number in range(10):
        hold(fleet, f"n{number}", pod_uid=f"daemon-{number}", nominal=a_size(2_000))

    assert burst(fleet, 8) == {"n0": 4, "n1": 4}


def test_node_that_other_pods_fill_in_one_resource_has_no_room_in_any():
    fleet = a_fleet(*nodes("abcd"))
    hold(fleet, "a", pod_uid="database", nominal=a_size(100, 30 * GIB))
    run(fleet, b=6)

    assert spare(fleet) == "d"


def test_each_node_pool_has_its_own_needed_nodes():
    fleet = a_fleet(*nodes("ab", labels={"pool": "old"}), *nodes("cde", labels={"pool": "new"}))
    run(fleet, a=8, b=8)
    in_new_pool = some_requirements(constraints=Constraints(node_selector=(("pool", "new"),)))

    assert burst(fleet, 12, in_new_pool) == {"c": 6, "d": 6}


def test_sandbox_with_a_device_needs_only_nodes_that_have_it():
    fleet = a_fleet(*nodes("ab"), *nodes("cde", allocatable=an_allocatable(extended={"example.com/gpu": 8})))
    with_gpu = some_requirements(requests=Requests(1_000, GIB, extended=(("example.com/gpu", 1),)))

    assert burst(fleet, 12, with_gpu) == {"c": 6, "d": 6}


@pytest.mark.parametrize("fields", [{"cordoned": True}, {"ready": False}, {"taints": (Taint("x", "", "NoSchedule"),)}])
def test_closed_node_is_neither_needed_nor_spare(fields):
    assert spare(a_fleet(*nodes("a", **fields), *nodes("bc"))) == "c"


def test_failing_node_has_no_room_but_still_gets_its_try():
    fleet = a_fleet(*nodes("abcd"))
    fleet.starts.set_failing(fleet.by_name("a").health, ["", "other"], "no network", NOW_S)
    assert burst(fleet, 11) == {"b": 6, "c": 5}

    fleet.starts.review(NOW_S + 10)

    assert burst(fleet, 1) == {"a": 1}


def test_nodes_without_a_report_or_with_a_soft_taint_are_needed_last():
    fleet = a_fleet(*nodes("a", taints=(Taint("leaving", "", "PreferNoSchedule"),)), *nodes("bcd"), reported=False)
    assert burst(fleet, 7) == {"b": 6, "c": 1}

    fleet.accept_report(a_report("uid-of-d"), NOW_S)

    assert spare(fleet) == "ca"
    assert burst(fleet, 4) == {"d": 4}


def test_spare_node_is_used_before_a_needed_one_whose_memory_is_used_up():
    fleet = a_fleet(*nodes("abc"))
    fleet.accept_report(a_report("uid-of-a", 2, used=a_size(0, 32 * GIB)), NOW_S)

    assert burst(fleet, 3) == {"b": 3}


def test_sandboxes_that_are_too_large_for_the_needed_nodes_fill_large_spare_ones_to_the_target():
    small = nodes(map(str, range(40)), allocatable=an_allocatable(memory_bytes=16 * GIB))
    fleet = a_fleet(*small, *nodes("xyz"))
    large = some_requirements(requests=Requests(1_000, GIB, memory_burst_bytes=20 * GIB))

    assert evaluate_all(fleet, large, parameters=ON, now_s=NOW_S)[0][0].node.facts.name == "x"
    assert burst(fleet, 10, large) == {"x": 6, "y": 4}


def test_limit_that_exceeds_every_node_uses_no_spare_one():
    huge = some_requirements(requests=Requests(1_000, GIB, memory_burst_bytes=99 * GIB))

    assert burst(numbered(40), 12, huge) == {"n0": 6, "n1": 6}


def test_spare_node_gets_nothing_for_being_the_first_to_report_after_a_short_outage():
    fleet = a_fleet(*nodes("abc"))
    fleet.accept_report(a_report("uid-of-c", 2, used=a_size(0, 0)), NOW_S + 65)

    assert burst(fleet, 12, now_s=NOW_S + 65) == {"a": 6, "b": 6}


def test_sandboxes_that_no_needed_node_can_serve_go_to_the_oldest_spare_nodes():
    fleet = numbered(10)

    assert burst(fleet, 5, parameters=replace(ON, starting_cap=2)) == {"n0": 2, "n1": 2, "n2": 1}
    choice = choice_in(fleet, parameters=replace(ON, starting_cap=2))
    assert (choice.spare, choice.rejected) == (True, {Rejection.STARTING: 2})


def test_every_node_is_counted_once_if_none_is_eligible():
    fleet = a_fleet(*nodes("abc"), *nodes("d", cordoned=True))

    choice = choice_in(fleet, excluded=frozenset(fleet.nodes))

    assert (choice.chosen, choice.rejected) == (None, {Rejection.EXCLUDED: 3, Rejection.CORDONED: 1})


def test_preferred_node_is_used_even_if_it_is_spare():
    assert burst(a_fleet(*nodes("ab")), 1, some_requirements(preferred_node="b")) == {"b": 1}


@pytest.mark.parametrize(("has_image", "expected"), [("b", "b"), ("c", "a")])
def test_image_locality_prefers_only_needed_nodes(has_image, expected):
    fleet = a_fleet(*nodes("abc", allocatable=an_allocatable(16_000)))
    run(fleet, a=6, b=7)
    fleet.images.add_pod(ImageUse(has_image, ("app",), Presence.PRESENT))

    assert burst(fleet, 1, replace(ONE, images=("app",)), replace(ON, image_locality=True)) == {expected: 1}


@pytest.mark.parametrize(("offered", "expected"), [("dcba", "a"), ("dcb", "b"), ("dc", "c")])
def test_choice_among_named_nodes_takes_a_needed_one_or_else_the_oldest(offered, expected):
    fleet = a_fleet(*nodes("abcd"))
    run(fleet, a=3, b=1)

    choice = choose_among(fleet, set(offered), ONE, usable=bool, parameters=ON, rng=Random(1), now_s=NOW_S)

    assert (choice.chosen.node.facts.name, choice.spare) == (expected, expected != "a")


def test_evaluation_lists_needed_nodes_by_score_and_then_spare_nodes_by_age():
    fleet = a_fleet(*nodes("abdc"))
    run(fleet, a=5, b=3, d=2)

    ranked, _ = evaluate_all(fleet, ONE, parameters=ON, now_s=NOW_S)

    assert "".join(each.node.facts.name for each in ranked) == "badc"


def test_large_cluster_reuses_its_fill_order_for_a_short_time():
    fleet = numbered(1_000)
    order = needed_nodes(fleet, ONE, ON, NOW_S).order
    burst(fleet, 50)

    assert needed_nodes(fleet, some_requirements(2_000), ON, NOW_S + 0.5).order is order
    assert needed_nodes(fleet, ONE, ON, NOW_S + 1).order is not order


def test_reused_fill_order_never_yields_a_deleted_node_or_hides_a_new_one():
    fleet = numbered(100)
    burst(fleet, 1)
    fleet.forget_node("uid-of-n0")
    assert burst(fleet, 1) == {"n1": 1}

    others = frozenset(fleet.nodes)
    fleet.observe_node(*nodes(["new"]))

    assert choice_in(fleet, excluded=others).chosen.node.facts.name == "new"


def test_cache_of_fill_orders_is_bounded():
    fleet = numbered(2)

    for number in range(100):
        spare(fleet, some_requirements(constraints=Constraints(node_selector=(("pool", str(number)),))))

    assert len(fleet.fill_orders) == 32
