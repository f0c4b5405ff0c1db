"""Tests how images and memory in real use change the choice of a node."""

from dataclasses import replace
from random import Random

import pytest

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.evenness import coefficient_of_variation
from sandberth.core.nodes.facts import Taint
from sandberth.core.nodes.images import ImageUse, Presence
from sandberth.core.placement.parameters import Parameters
from tests.support.builders import (
    GIB,
    NOW_S,
    a_fleet,
    a_node,
    a_report,
    a_size,
    an_allocatable,
    hold,
    some_requirements,
)
from tests.support.placing import choose, choose_among, place

GB = 10**9
ON = Parameters(mode=AccountingMode.RECONCILED, image_locality=True)
ALL = replace(ON, sample_size=None)


def nodes(count, **fields):
    return a_fleet(*(a_node(f"n{n}", allocatable=an_allocatable(16_000, 64 * GIB), **fields) for n in range(count)))


def needing(*images, cpu=1_000):
    return replace(some_requirements(cpu, divides_cpu=True), images=images)


def chosen(fleet, requirements, parameters=ALL, **options):
    choice = choose(fleet, requirements, parameters=parameters, rng=Random(1), now_s=NOW_S, **options)
    return choice.chosen.node.facts.name


def place_all(fleet, every, parameters=ON):
    rng = Random(1)
    return [place(fleet, f"s.{n}", each, parameters=parameters, rng=rng, now_s=NOW_S) for n, each in enumerate(every)]


def counts_cv(fleet):
    return coefficient_of_variation([node.account.sandboxes for node in fleet.nodes.values()])


def busier_first_node(sandboxes=1, cpu=1_000):
    fleet = nodes(2)
    hold(fleet, "n0", pod_uid="p", nominal=a_size(sandboxes * cpu), requests=some_requirements(1).requests)
    return fleet


def test_sandboxes_go_to_nodes_that_already_have_their_image_and_still_spread_evenly():
    fleet = nodes(20)
    for node in range(20):
        fleet.images.set_listed(f"n{node}", {f"i{(node + step) % 20}": 2 * GB for step in (0, 7, 13)})

    choices = place_all(fleet, [needing(f"i{number % 20}") for number in range(200)])

    for number, choice in enumerate(choices):
        node = int(choice.chosen.node.facts.name.removeprefix("n"))
        assert (number - node) % 20 in {0, 7, 13}
    assert counts_cv(fleet) <= 0.15


def test_sandboxes_with_new_images_prefer_nodes_already_pulling_them_and_still_spread_evenly():
    fleet = nodes(20)

    choices = place_all(fleet, [needing(f"i{number // 8}") for number in range(200)])

    pulls = {(each.chosen.node, number // 8) for number, each in enumerate(choices)}
    assert 25 <= len(pulls) <= 80
    assert counts_cv(fleet) <= 0.2


@pytest.mark.parametrize(
    ("size_bytes", "cpu", "extra_sandboxes"),
    [(2 * GB, 1_000, 8), (2 * GB, 100, 8), (425 * 10**6, 1_000, 4), (None, 1_000, 2), (2 * GB, 4_000, 2)],
)
def test_image_locality_outweighs_node_load_up_to_a_limit_set_by_image_size_and_sandbox_cpu(
    size_bytes, cpu, extra_sandboxes
):
    def winner(sandboxes):
        fleet = busier_first_node(sandboxes, cpu)
        fleet.images.add_pod(ImageUse("n0", ("app",), Presence.PRESENT))
        fleet.images.set_listed("n0", {} if size_bytes is None else {"app": size_bytes})
        return chosen(fleet, needing("app", cpu=cpu))

    assert [winner(extra_sandboxes), winner(extra_sandboxes + 1)] == ["n0", "n1"]


@pytest.mark.parametrize(("sandboxes", "winner"), [(2, "n0"), (3, "n1")])
def test_node_that_is_pulling_the_image_beats_an_empty_node_only_while_lightly_loaded(sandboxes, winner):
    fleet = busier_first_node(sandboxes)
    fleet.images.expect_pull("n0", ["app"], NOW_S)

    assert chosen(fleet, needing("app")) == winner


@pytest.mark.parametrize(("listed", "winner"), [({"app": 2 * GB}, "n0"), ({}, "n1")], ids=["large", "unknown size"])
def test_having_an_image_scores_better_than_still_pulling_it_only_if_the_image_is_known_to_be_large(listed, winner):
    fleet = busier_first_node()
    fleet.images.add_pod(ImageUse("n0", ("app",), Presence.PRESENT))
    fleet.images.set_listed("n0", listed)
    fleet.images.expect_pull("n1", ["app"], NOW_S)

    assert chosen(fleet, needing("app")) == winner


@pytest.mark.parametrize(
    ("size_bytes", "cpu", "parameters"),
    [
        (10**6, 1_000, ALL),
        (2 * GB, 0, ALL),
        (2 * GB, 1_000, replace(ALL, image_locality=False)),
        (2 * GB, 1_000, replace(ALL, mode=AccountingMode.METRICS)),
    ],
    ids=["small image", "sandbox without cpu", "flag off", "accounting off"],
)
def test_image_locality_is_ignored_if_disabled_or_for_a_tiny_image_or_for_a_sandbox_without_cpu(
    size_bytes, cpu, parameters
):
    fleet = busier_first_node()
    fleet.accept_report(a_report("uid-of-n0", 2, allocated=a_size()), NOW_S)
    fleet.images.set_listed("n0", {"app": size_bytes})

    assert chosen(fleet, needing("app", cpu=cpu), parameters) == "n1"


def test_image_locality_does_not_change_the_chosen_nodes_if_every_node_has_the_image():
    def chosen_nodes(parameters):
        fleet = nodes(10)
        for name in range(10):
            fleet.images.set_listed(f"n{name}", {"app": 2 * GB})
        return [choice.chosen.node.facts.name for choice in place_all(fleet, [needing("app")] * 50, parameters)]

    assert chosen_nodes(ON) == chosen_nodes(replace(ON, image_locality=False))


@pytest.mark.parametrize(
    ("busier", "emptier", "winner"),
    [
        ({"main": GB, "sidecar": 2 * GB}, {"sidecar": 2 * GB}, "n0"),
        ({"main": 2 * GB}, {"sidecar": GB}, "n0"),
        ({"sidecar": GB}, {"main": 2 * GB}, "n1"),
        ({"main": 2 * GB}, {}, "n0"),
    ],
)
def test_pod_with_several_images_goes_to_the_node_that_has_the_fewest_bytes_left_to_pull(busier, emptier, winner):
    fleet = busier_first_node()
    fleet.images.set_listed("n0", busier)
    fleet.images.set_listed("n1", emptier)

    assert chosen(fleet, needing("main", "sidecar")) == winner


@pytest.mark.parametrize(
    "obstacle", ["excluded", "kept", "full", "cordoned", "soft taint", "memory in use", "no report"]
)
def test_ineligible_or_avoided_node_is_not_chosen_just_because_it_already_has_the_container_image(obstacle):
    taints = (Taint("spot", "", "PreferNoSchedule"),) if obstacle == "soft taint" else ()
    fleet = a_fleet(a_node("n1"))
    fleet.observe_node(a_node("n0", taints=taints, cordoned=obstacle == "cordoned"))
    if obstacle != "no report":
        used_bytes = 32 * GIB if obstacle == "memory in use" else 0
        fleet.accept_report(a_report("uid-of-n0", used=a_size(0, used_bytes)), NOW_S)
    held_bytes = 32 * GIB if obstacle == "full" else 0
    hold(fleet, "n0", pod_uid="p", nominal=a_size(1, held_bytes))
    fleet.images.set_listed("n0", {"app": 2 * GB})
    options = {obstacle: frozenset({"uid-of-n0"})} if obstacle in {"excluded", "kept"} else {}

    assert chosen(fleet, needing("app"), **options) == "n1"


@pytest.mark.parametrize(("offered", "winner"), [({"n0", "n1"}, "n0"), ({"n1"}, "n1")])
def test_node_with_the_image_is_not_chosen_if_it_is_outside_the_given_list_of_candidates(offered, winner):
    fleet = busier_first_node()
    fleet.images.set_listed("n0", {"app": 2 * GB})

    choice = choose_among(fleet, offered, needing("app"), usable=bool, parameters=ALL, rng=Random(1), now_s=NOW_S)

    assert choice.chosen.node.facts.name == winner


def test_placement_decision_lists_the_chosen_node_first_even_if_it_won_only_by_image_locality():
    fleet = busier_first_node()
    fleet.images.set_listed("n0", {"app": 2 * GB})

    choice = choose(fleet, needing("app"), parameters=ALL, rng=Random(1), now_s=NOW_S)

    assert ([each.node.facts.name for each in choice.candidates], choice.compared) == (["n0", "n1"], 2)
    assert (choice.by_image.reason, choice.by_image.passed_over.node.facts.name) == ("has the image", "n1")


def with_memory_in_use(used_gib):
    fleet = busier_first_node(20)
    fleet.accept_report(a_report("uid-of-n0", 2, allocated=a_size(20_000)), NOW_S)
    fleet.accept_report(a_report("uid-of-n1", 2, used=a_size(0, int(used_gib * GIB))), NOW_S)
    return fleet


@pytest.mark.parametrize(
    ("used_gib", "mode", "winner"),
    [
        (63, AccountingMode.OPTIMISTIC, "n1"),
        (63.5, AccountingMode.OPTIMISTIC, "n0"),
        (64, AccountingMode.METRICS, "n1"),
    ],
)
def test_node_short_of_measured_free_memory_is_chosen_last_unless_accounting_uses_only_node_reports(
    used_gib, mode, winner
):
    fleet = with_memory_in_use(used_gib)
    parameters = replace(ALL, mode=mode)

    among = choose_among(fleet, {"n0", "n1"}, needing(), usable=bool, parameters=parameters, rng=Random(1), now_s=NOW_S)

    assert chosen(fleet, needing(), parameters) == among.chosen.node.facts.name == winner


def test_memory_of_sandboxes_placed_since_the_last_report_is_subtracted_from_the_free_memory_of_the_node():
    choices = place_all(with_memory_in_use(62), [needing()] * 4, ALL)

    assert [choice.chosen.node.facts.name for choice in choices] == ["n1", "n1", "n0", "n0"]


def test_node_with_too_little_measured_free_memory_is_chosen_if_no_other_node_is_eligible():
    excluded = frozenset({"uid-of-n0"})

    choice = choose(with_memory_in_use(64), needing(), excluded=excluded, parameters=ALL, rng=Random(1), now_s=NOW_S)

    assert choice.chosen.node.facts.name == "n1"
    assert "memory use" in choice.last_resorts[0]
