"""Tests how nodes are classified as fresh, fallback or unschedulable, and that sampling is uniformly random."""

from collections import Counter
from itertools import permutations
from random import Random

import pytest

from sandberth.core.accounting.ledger import Ledger
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.nodes.facts import NodeFacts
from sandberth.core.placement.fleet import Fleet, Node
from sandberth.core.placement.sampling import NodeSet
from tests.support.builders import NOW_S, a_fleet, a_node, a_pod, a_report, a_size, an_allocatable, hold, settings_of

NODE = "uid-of-node-a"


def where(fleet: Fleet, uid: str = NODE, now_s: float = NOW_S) -> str:
    node = fleet.nodes[uid]
    if node.unschedulable_reason is not None:
        return node.unschedulable_reason.value
    assert node.node_set is fleet.schedulable
    return "fallback" if node.account.report_expired(now_s) else "fresh"


def a_node_set(count: int) -> NodeSet[Node]:
    fleet = a_fleet(*(a_node(f"n{number}") for number in range(count)))
    return fleet.schedulable


def names(node_set: NodeSet[Node], seed: int = 0) -> list[str]:
    return [node.facts.name for node in node_set.draw(Random(seed))]


# --- Uniform sampling of nodes ---


@pytest.mark.parametrize("count", [0, 1, 2, 17])
def test_uniform_sampling_yields_every_node_once(count: int) -> None:
    node_set = a_node_set(count) if count else NodeSet()

    assert sorted(names(node_set)) == sorted(f"n{number}" for number in range(count))


def test_sampling_only_some_nodes_leaves_every_node_available_for_later_samples() -> None:
    node_set = a_node_set(9)
    for seed in range(50):
        drawn = node_set.draw(Random(seed))
        next(drawn)
        next(drawn)

    assert sorted(names(node_set)) == sorted(f"n{number}" for number in range(9))


def test_every_order_of_nodes_is_equally_likely_in_uniform_sampling() -> None:
    """The limit 49.7 is the 0.1 % bound of a chi-square test with 23 degrees of freedom."""
    node_set = a_node_set(4)
    rng = Random(20260715)
    rounds = 24_000

    seen = Counter(tuple(node.facts.name for node in node_set.draw(rng)) for _ in range(rounds))

    expected = rounds / 24
    assert set(seen) == set(permutations(["n0", "n1", "n2", "n3"]))
    assert sum((count - expected) ** 2 / expected for count in seen.values()) < 49.7


def test_every_node_is_equally_likely_to_be_among_the_first_three_sampled() -> None:
    """The limit 43.8 is the 0.1 % bound of a chi-square test with 19 degrees of freedom."""
    node_set = a_node_set(20)
    rng = Random(7)
    rounds = 10_000

    seen: Counter[str] = Counter()
    for _ in range(rounds):
        drawn = node_set.draw(rng)
        seen.update(next(drawn).facts.name for _ in range(3))

    expected = rounds * 3 / 20
    assert sum((seen[f"n{number}"] - expected) ** 2 / expected for number in range(20)) < 43.8


@pytest.mark.parametrize("gone", [0, 4, 8])
def test_removed_node_is_no_longer_sampled_but_the_other_nodes_still_are(gone: int) -> None:
    node_set = a_node_set(9)
    nodes = {node.facts.name: node for node in node_set.draw(Random(1))}

    node_set.remove(nodes[f"n{gone}"])
    assert len(node_set) == 8
    node_set.remove(nodes["n1"])

    assert sorted(names(node_set)) == sorted(set(nodes) - {f"n{gone}", "n1"})
    assert nodes["n1"].node_set is None


# --- fresh, fallback and unschedulable nodes ---


def test_node_is_used_only_as_a_fallback_until_its_first_report() -> None:
    fleet = a_fleet(reported=False)
    assert where(fleet) == "fallback"

    fleet.accept_report(a_report(), NOW_S)

    assert where(fleet) == "fresh"


@pytest.mark.parametrize(
    ("facts", "unschedulable_reason"),
    [
        (a_node(ready=False), Rejection.NODE_NOT_READY),
        (a_node(cordoned=True), Rejection.CORDONED),
        (a_node(allocatable=an_allocatable(0)), Rejection.NO_ALLOCATABLE_CPU),
        (a_node(allocatable=an_allocatable(-1)), Rejection.NO_ALLOCATABLE_CPU),
        (a_node(ready=False, cordoned=True), Rejection.NODE_NOT_READY),
    ],
)
def test_unschedulable_node_is_not_sampled_until_it_is_schedulable_again(
    facts: NodeFacts, unschedulable_reason: Rejection
) -> None:
    fleet = a_fleet()

    assert fleet.observe_node(facts)
    assert where(fleet) == unschedulable_reason
    assert fleet.unschedulable[unschedulable_reason] == 1
    assert len(fleet.schedulable) == 0

    assert fleet.observe_node(a_node())
    assert where(fleet) == "fresh"
    assert all(count <= 0 for count in fleet.unschedulable.values())


def test_report_does_not_make_a_cordoned_node_schedulable() -> None:
    fleet = a_fleet(a_node(cordoned=True), reported=False)

    fleet.accept_report(a_report(), NOW_S)

    assert where(fleet) == "Cordoned"
    assert fleet.unschedulable[Rejection.CORDONED] == 1


def test_nodecapacity_settings_can_disable_a_node_and_enable_it_again() -> None:
    fleet = a_fleet()

    assert fleet.set_settings(NODE, settings_of(unschedulable=True))
    assert not fleet.set_settings(NODE, settings_of(unschedulable=True))
    assert where(fleet) == "Disabled"

    assert fleet.set_settings(NODE, settings_of())
    assert where(fleet) == "fresh"


def test_nodecapacity_settings_for_an_unknown_node_are_ignored() -> None:
    assert not a_fleet().set_settings("nobody", settings_of(unschedulable=True))


def test_node_with_an_expired_report_is_used_only_as_a_fallback_until_its_next_report() -> None:
    fleet = a_fleet()
    node = fleet.nodes[NODE]
    assert not node.account.report_expired(NOW_S + 200)
    assert node.account.report_expired(NOW_S + 201)

    fleet.accept_report(a_report(sequence=2), NOW_S + 300)
    assert where(fleet, now_s=NOW_S + 300) == "fresh"


def test_last_resort_node_is_not_promoted_by_a_report_that_is_no_newer_than_its_previous_one() -> None:
    fleet = a_fleet()

    assert not fleet.accept_report(a_report(sequence=1), NOW_S + 300)
    assert not fleet.accept_report(a_report("nobody"), NOW_S + 300)

    assert where(fleet, now_s=NOW_S + 300) == "fallback"


def test_deleted_node_is_forgotten_but_its_pods_count_again_on_a_new_node_of_the_same_name() -> None:
    fleet = a_fleet()
    fleet.ledger.pod_observed(a_pod())

    fleet.forget_node(NODE)
    fleet.forget_node(NODE)

    assert fleet.by_name("node-a") is None
    assert not fleet.nodes
    assert len(fleet.schedulable) == 0
    fleet.observe_node(a_node(uid="new-uid"))
    assert fleet.nodes["new-uid"].account.held == a_size()


def test_recreated_node_replaces_the_old_node_of_the_same_name_before_the_old_deletion_event_arrives() -> None:
    fleet = a_fleet()

    fleet.observe_node(a_node(uid="new-uid"))
    fleet.forget_node(NODE)

    node = fleet.by_name("node-a")
    assert node is not None
    assert node.facts.uid == "new-uid"
    assert set(fleet.nodes) == {"new-uid"}
    assert where(fleet, "new-uid") == "fallback"


def test_change_counter_of_a_node_does_not_grow_if_the_node_is_observed_again_with_the_same_data() -> None:
    fleet = Fleet(Ledger())

    assert fleet.observe_node(a_node())
    assert not fleet.observe_node(a_node())
    assert fleet.nodes[NODE].changes == 0


def test_change_counter_of_a_node_grows_when_its_labels_or_settings_change_or_a_pod_ends() -> None:
    fleet = a_fleet()
    node: Node = fleet.nodes[NODE]
    hold(fleet, node, pod_uid="p", nominal=a_size())
    assert node.changes == 0

    fleet.observe_node(a_node(labels={"zone": "b"}))
    fleet.set_settings(NODE, settings_of(max_sandboxes=3))
    fleet.ledger.pod_ended("p", None, "node-a")
    fleet.accept_report(a_report(sequence=2), NOW_S)

    assert node.changes == 3


def test_overcommit_setting_of_a_node_overrides_the_cluster_wide_flag() -> None:
    fleet = a_fleet()
    node = fleet.nodes[NODE]
    assert node.overcommit_percent(400) == 400

    fleet.set_settings(NODE, settings_of(overcommit_percent=150))

    assert node.overcommit_percent(400) == 150
