"""Tests how the ledger handles reservations and the responses to creates."""

import pytest

from sandberth.core.accounting.ledger import Ledger
from sandberth.core.errors import LedgerError
from sandberth.core.resources import ZERO
from tests.support.builders import a_pod, a_size
from tests.unit.core.accounting.helpers import NODE, OTHER, SIZE, X, held, optimistic, report, reserve


def test_releasing_a_reservation_frees_exactly_the_reserved_capacity(ledger: Ledger) -> None:
    reserve(ledger, size=a_size(777, 12_345))
    assert held(ledger) == a_size(777, 12_345)

    ledger.release(X)

    assert held(ledger) == ZERO
    assert ledger.attempt(X) is None
    assert ledger.account(NODE).optimistic.creates_in_progress == 0


def test_reserving_or_releasing_capacity_twice_for_one_placement_attempt_changes_nothing(ledger: Ledger) -> None:
    reserve(ledger)
    reserve(ledger)
    assert held(ledger) == SIZE

    ledger.release(X)
    ledger.release(X)

    assert held(ledger) == ZERO


def test_reserving_capacity_for_one_placement_attempt_on_two_nodes_raises_a_ledger_error(ledger: Ledger) -> None:
    reserve(ledger)

    with pytest.raises(LedgerError, match="node-a"):
        reserve(ledger, node_uid=OTHER)

    assert held(ledger, OTHER) == ZERO


def test_reserving_capacity_on_an_unknown_node_raises_a_key_error(ledger: Ledger) -> None:
    with pytest.raises(KeyError):
        reserve(ledger, node_uid="nobody")

    assert ledger.attempt(X) is None


def test_pod_create_response_replaces_the_reserved_size_with_the_actual_size_of_the_pod(ledger: Ledger) -> None:
    reserve(ledger)

    ledger.create_answered(a_pod(nominal=a_size(2_000)), 10)

    assert held(ledger) == a_size(2_000)


def test_pod_created_while_its_node_is_deleted_counts_at_its_actual_size_on_the_recreated_node(
    ledger: Ledger,
) -> None:
    reserve(ledger)
    ledger.node_vanished(NODE)

    ledger.create_answered(a_pod(nominal=a_size(2_000)), 10)
    ledger.node_appeared("new-uid", "node-a")

    assert held(ledger, "new-uid") == a_size(2_000)


def test_releasing_a_reservation_keeps_the_capacity_held_if_the_pod_was_already_observed(ledger: Ledger) -> None:
    reserve(ledger)
    ledger.pod_observed(a_pod())

    ledger.release(X)

    assert held(ledger) == SIZE


def test_capacity_stays_held_from_the_reservation_through_a_successful_pod_create(
    ledger: Ledger,
) -> None:
    reserve(ledger)
    report(ledger, 1)
    report(ledger, 2)
    ledger.pod_cache_reached(1_000)
    assert held(ledger) == SIZE

    ledger.create_answered(a_pod(), 1_001)

    assert held(ledger) == SIZE
    assert ledger.account(NODE).optimistic.creates_in_progress == 0


def test_reserved_capacity_is_freed_if_the_pod_create_is_rejected_after_a_node_report(ledger: Ledger) -> None:
    reserve(ledger)
    report(ledger, 1)

    ledger.release(X)

    assert held(ledger) == ZERO


def test_placement_retried_on_another_node_holds_capacity_only_on_the_new_node(ledger: Ledger) -> None:
    reserve(ledger)
    ledger.release(X)

    reserve(ledger, "sandbox.2", OTHER)

    assert held(ledger) == ZERO
    assert held(ledger, OTHER) == SIZE


def test_response_that_names_another_node_moves_the_reservation_there(ledger: Ledger) -> None:
    reserve(ledger)

    ledger.create_answered(a_pod(node_name="node-b"), 5)

    assert (held(ledger), held(ledger, OTHER)) == (ZERO, SIZE)


def test_each_unanswered_create_holds_its_chosen_node_once_wherever_its_pod_appears(ledger: Ledger) -> None:
    for name in ("first", "second"):
        reserve(ledger, f"{name}.1")
        for node_name in ("unknown", "node-b"):
            ledger.pod_observed(a_pod(f"{name}.1", pod_uid=name, node_name=node_name))
    assert held(ledger) == SIZE + SIZE

    ledger.release("first.1")
    ledger.pod_ended("first", "first.1", "node-b")

    assert (held(ledger), held(ledger, OTHER)) == (SIZE, SIZE)


def test_response_releases_the_reservation_if_its_pod_has_been_claimed_meanwhile(ledger: Ledger) -> None:
    reserve(ledger)
    ledger.pod_observed(a_pod("claimer.1"))

    ledger.create_answered(a_pod(), 5)

    assert held(ledger) == SIZE
    assert ledger.attempt(X) is None


@pytest.mark.parametrize(("answered_uid", "expected"), [("pod-1", SIZE), ("ended-pod", ZERO), (None, ZERO)])
def test_early_pod_is_added_optimistically_only_if_the_response_names_it(ledger, answered_uid, expected) -> None:
    report(ledger)
    reserve(ledger)
    ledger.pod_observed(a_pod())
    ledger.pod_cache_reached(9)

    if answered_uid is None:
        ledger.release(X)
    else:
        ledger.create_answered(a_pod(pod_uid=answered_uid), 5)

    assert (optimistic(ledger), held(ledger)) == (expected, SIZE)


def test_late_response_changes_nothing_about_a_pod_that_the_cache_has_shown(ledger: Ledger) -> None:
    reserve(ledger)
    ledger.pod_observed(a_pod(nominal=a_size(3000)))

    ledger.create_answered(a_pod(), 5)
    ledger.pod_cache_reached(9)

    assert held(ledger) == a_size(3000)
