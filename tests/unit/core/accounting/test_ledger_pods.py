"""Tests that the ledger counts a Pod once, from its reservation until it ends, in any order of events."""

from collections.abc import Callable
from itertools import permutations

import pytest

from sandberth.core.accounting.ledger import Ledger
from sandberth.core.resources import ZERO
from tests.long.prove.sums import verify_sums
from tests.support.builders import GIB, a_pod, a_size, some_requests
from tests.unit.core.accounting.helpers import NODE, OTHER, SIZE, X, held, optimistic, reconciled, report, reserve


def test_ledger_counts_a_pod_once_if_the_watch_event_precedes_the_create_response(ledger: Ledger) -> None:
    report(ledger)
    reserve(ledger)

    ledger.pod_observed(a_pod())
    assert held(ledger) == SIZE
    assert ledger.account(NODE).optimistic.creates_in_progress == 1

    ledger.create_answered(a_pod(), 10)
    assert held(ledger) == SIZE
    assert ledger.account(NODE).optimistic.creates_in_progress == 0
    assert optimistic(ledger) == SIZE


@pytest.mark.parametrize("order", list(permutations(["answered", "observed", "ended", "answered again", "report"])))
def test_ended_pod_holds_no_capacity_regardless_of_late_and_repeated_events(
    ledger: Ledger, order: tuple[str, ...]
) -> None:
    report(ledger)
    reserve(ledger)

    def end() -> None:
        ledger.pod_ended("pod-1", X, "node-a")
        ledger.pod_cache_reached(11)

    steps: dict[str, Callable[[], None]] = {
        "answered": lambda: ledger.create_answered(a_pod(), 10),
        "answered again": lambda: ledger.create_answered(a_pod(), 10),
        "observed": lambda: ledger.pod_observed(a_pod()) if "ended" not in done else None,
        "ended": end,
        "report": lambda: report(ledger, 2),
    }
    done: list[str] = []

    for step in order:
        steps[step]()
        done.append(step)
        verify_sums(ledger)

    account = ledger.account(NODE)
    assert account.held == account.reconciled == ZERO
    assert (account.optimistic.creates_in_progress, account.starting, account.sandboxes) == (0, 0, 0)


def test_late_create_response_does_not_make_a_pod_that_has_already_ended_hold_capacity(ledger: Ledger) -> None:
    reserve(ledger)
    ledger.pod_observed(a_pod())
    ledger.pod_ended("pod-1", X, "node-a")

    ledger.create_answered(a_pod(), 10)

    assert held(ledger) == ZERO


def test_capacity_stays_reserved_for_a_repeated_pod_create_when_the_pod_from_the_first_request_ends(
    ledger: Ledger,
) -> None:
    """A create request timed out and was repeated. The first request's Pod ends, and the second creates another."""
    reserve(ledger)
    ledger.pod_observed(a_pod(pod_uid="pod-1"))

    ledger.pod_ended("pod-1", X, "node-a")
    assert held(ledger) == SIZE
    assert (ledger.account(NODE).optimistic.creates_in_progress, ledger.account(NODE).starting) == (1, 1)

    ledger.create_answered(a_pod(pod_uid="pod-2"), 20)
    assert held(ledger) == SIZE

    ledger.pod_ended("pod-2", X, "node-a")
    assert held(ledger) == ZERO


def test_late_report_adds_no_load_for_a_pod_that_ran_and_ended_although_its_create_seemed_to_fail(
    ledger: Ledger,
) -> None:
    reserve(ledger)
    ledger.pod_observed(a_pod())
    ledger.pod_ended("pod-1", X, "node-a")

    ledger.release(X)
    report(ledger, 1, X)

    assert reconciled(ledger) == ZERO


def test_capacity_stays_reserved_on_a_node_if_a_pod_with_the_same_sandbox_id_appears_on_another_node(
    ledger: Ledger,
) -> None:
    """A previous operator created the same attempt's Pod on another node, and the watch delivers that Pod late."""
    reserve(ledger)
    ledger.pod_observed(a_pod(pod_uid="older", node_name="node-b"))
    assert held(ledger) == held(ledger, OTHER) == SIZE

    ledger.pod_ended("older", X, "node-b")
    assert (held(ledger), held(ledger, OTHER)) == (SIZE, ZERO)

    ledger.create_answered(a_pod(), 20)
    assert (held(ledger), held(ledger, OTHER)) == (SIZE, ZERO)


def test_reservation_is_released_if_the_create_response_returns_an_existing_pod_on_another_node(ledger: Ledger) -> None:
    reserve(ledger)
    ledger.pod_observed(a_pod(pod_uid="older", node_name="node-b"))

    ledger.create_answered(a_pod(pod_uid="older", node_name="node-b"), 20)

    assert (held(ledger), held(ledger, OTHER)) == (ZERO, SIZE)
    assert ledger.account(OTHER).optimistic.creates_in_progress == 0


def test_failed_create_stops_counting_as_in_progress_even_if_the_watch_has_shown_its_pod(ledger: Ledger) -> None:
    reserve(ledger)
    ledger.pod_observed(a_pod())

    ledger.release(X)
    assert ledger.account(NODE).optimistic.creates_in_progress == 0

    ledger.pod_ended("pod-1", X, "node-a")
    assert held(ledger) == ZERO


def test_create_response_ends_the_reservation_even_if_the_pod_has_already_been_replaced(
    ledger: Ledger,
) -> None:
    reserve(ledger)
    ledger.pod_observed(a_pod(pod_uid="pod-1"))
    ledger.pod_ended("pod-1", X, "node-a")
    ledger.pod_observed(a_pod(pod_uid="pod-2"))

    ledger.create_answered(a_pod(pod_uid="pod-1"), 10)
    ledger.pod_ended("pod-2", X, "node-a")

    assert held(ledger) == ZERO
    assert ledger.account(NODE).optimistic.creates_in_progress == 0


def test_rejected_pod_create_does_not_remove_the_load_of_a_zombie_with_the_same_id(ledger: Ledger) -> None:
    """A Pod that was force-deleted before the operator started still runs, and its attempt number is reused."""
    report(ledger, 1, X)
    reserve(ledger)

    ledger.release(X)

    assert reconciled(ledger) == SIZE


def test_repeated_create_response_does_not_make_an_ended_pod_hold_capacity_again(ledger: Ledger) -> None:
    reserve(ledger)
    ledger.create_answered(a_pod(), 10)
    ledger.pod_observed(a_pod())
    ledger.pod_ended("pod-1", X, "node-a")

    ledger.create_answered(a_pod(), 10)

    assert held(ledger) == ZERO


def test_late_create_response_adds_no_load_for_an_ended_pod_that_the_ledger_has_forgotten(
    ledger: Ledger,
) -> None:
    reserve(ledger)
    ledger.pod_observed(a_pod())
    ledger.pod_ended("pod-1", X, "node-a")
    ledger.pod_cache_reached(11)
    for sequence in range(1, 4):
        report(ledger, sequence, "foreign.1", "foreign.2")

    ledger.create_answered(a_pod(), 10)

    assert held(ledger) == ZERO
    assert optimistic(ledger) == a_size(2_000, 2 * GIB)


def test_second_pod_of_the_same_placement_attempt_holds_capacity_after_the_first_pod_ended(ledger: Ledger) -> None:
    reserve(ledger)
    ledger.pod_observed(a_pod(pod_uid="pod-1"))
    ledger.pod_ended("pod-1", X, "node-a")

    ledger.create_answered(a_pod(pod_uid="pod-2"), 20)

    assert held(ledger) == SIZE


def test_pod_stops_holding_capacity_when_another_pod_is_created_with_the_same_name(ledger: Ledger) -> None:
    reserve(ledger)
    ledger.create_answered(a_pod(pod_uid="pod-1"), 10)

    ledger.create_answered(a_pod(pod_uid="pod-2"), 20)
    assert held(ledger) == SIZE
    ledger.pod_ended("pod-1", X, "node-a")
    assert held(ledger) == SIZE

    ledger.pod_ended("pod-2", X, "node-a")
    assert held(ledger) == ZERO


def test_ledger_keeps_a_replacement_pod_if_the_create_response_for_the_earlier_pod_arrives_late(ledger: Ledger) -> None:
    reserve(ledger)
    ledger.pod_observed(a_pod(pod_uid="pod-1"))
    ledger.pod_ended("pod-1", X, "node-a")
    ledger.pod_observed(a_pod(pod_uid="pod-2"))
    ledger.pod_cache_reached(30)

    ledger.create_answered(a_pod(pod_uid="pod-1"), 10)

    allocation = ledger.attempt(X)
    assert allocation is not None
    assert allocation.pod_uid == "pod-2"
    assert held(ledger) == SIZE


def test_two_live_pods_with_the_same_sandbox_id_label_both_hold_capacity(ledger: Ledger) -> None:
    ledger.pod_observed(a_pod(pod_uid="pod-1"))
    ledger.pod_observed(a_pod(pod_uid="copied-label", nominal=a_size(500, GIB)))
    ledger.pod_observed(a_pod(pod_uid="pod-1"))
    assert held(ledger) == a_size(1_500, 2 * GIB)

    ledger.pod_ended("copied-label", X, "node-a")
    assert held(ledger) == SIZE

    ledger.pod_ended("pod-1", X, "node-a")
    assert held(ledger) == ZERO


def test_pods_with_an_empty_sandbox_id_count_as_ordinary_pods_that_belong_to_no_sandbox(ledger: Ledger) -> None:
    ledger.pod_observed(a_pod("", pod_uid="pod-1"))
    ledger.pod_observed(a_pod("", pod_uid="pod-2"))
    ledger.create_answered(a_pod("", pod_uid="pod-3"), 1)
    ledger.pod_ended("pod-4", "", "node-a")

    assert held(ledger) == a_size(2_000, 2 * GIB)
    assert not ledger.account(NODE).reconciliation.tombstones


def test_pod_that_had_ended_when_first_seen_adds_no_load_even_if_a_node_report_lists_it(ledger: Ledger) -> None:
    ledger.pod_ended("pod-1", X, "node-a")

    report(ledger, 1, X)

    assert reconciled(ledger) == ZERO


def test_reservation_is_held_until_the_create_response_even_if_the_watch_shows_that_the_pod_has_ended(
    ledger: Ledger,
) -> None:
    reserve(ledger)
    ledger.pod_ended("pod-1", X, "node-a")
    ledger.pod_cache_reached(12)
    assert held(ledger) == SIZE

    ledger.create_answered(a_pod(), 10)

    assert held(ledger) == ZERO
    assert ledger.account(NODE).optimistic.creates_in_progress == 0


def test_ledger_treats_a_created_pod_as_deleted_if_the_watch_has_caught_up_and_never_showed_it(
    ledger: Ledger,
) -> None:
    reserve(ledger)
    ledger.create_answered(a_pod(), 10)

    ledger.pod_cache_reached(9)
    assert held(ledger) == SIZE

    ledger.pod_cache_reached(10)
    assert held(ledger) == ZERO


def test_pod_seen_by_the_watch_keeps_holding_capacity_without_further_events(
    ledger: Ledger,
) -> None:
    reserve(ledger)
    ledger.create_answered(a_pod(), 10)
    ledger.pod_observed(a_pod())

    ledger.pod_cache_reached(1_000)

    assert held(ledger) == SIZE


def test_resource_version_that_the_ledger_records_for_the_pod_watch_never_decreases(ledger: Ledger) -> None:
    ledger.pod_cache_reached(20)
    ledger.pod_cache_reached(5)
    reserve(ledger)

    ledger.create_answered(a_pod(), 15)

    assert held(ledger) == ZERO


def test_pod_keeps_holding_capacity_if_a_stale_duplicate_of_its_create_response_arrives(
    ledger: Ledger,
) -> None:
    reserve(ledger)
    ledger.create_answered(a_pod(), 50)
    ledger.create_answered(a_pod(), 10)

    ledger.pod_cache_reached(20)

    assert held(ledger) == SIZE


def test_pod_that_ends_before_any_node_report_holds_no_capacity(ledger: Ledger) -> None:
    reserve(ledger)
    ledger.create_answered(a_pod(), 10)
    ledger.pod_observed(a_pod())

    ledger.pod_ended("pod-1", X, "node-a")

    assert reconciled(ledger) == ZERO


def test_pod_deleted_before_its_create_response_leaves_the_optimistic_load_estimate_unchanged(ledger: Ledger) -> None:
    report(ledger, 1, "foreign.1")
    reserve(ledger)

    ledger.delete_answered(X)
    ledger.create_answered(a_pod(), 10)
    assert held(ledger) == SIZE
    ledger.pod_cache_reached(11)

    assert optimistic(ledger) == SIZE
    assert held(ledger) == ZERO


def test_end_of_an_old_pod_does_not_free_the_capacity_of_a_new_pod_with_the_same_name(ledger: Ledger) -> None:
    ledger.pod_observed(a_pod("old.1", pod_uid="pod-1", nominal=a_size(3_000)))

    ledger.pod_observed(a_pod("new.1", pod_uid="pod-2"))
    ledger.pod_ended("pod-1", "old.1", "node-a")

    assert held(ledger) == SIZE


@pytest.mark.parametrize(("attempt_id", "node_name"), [(X, "node-a"), (None, ""), (None, "node-b")])
def test_ended_pod_stops_holding_capacity_even_if_its_last_event_names_no_node(
    ledger: Ledger, attempt_id: str | None, node_name: str
) -> None:
    ledger.pod_observed(a_pod())

    ledger.pod_ended("pod-1", attempt_id, node_name)

    assert held(ledger) == ZERO
    assert X in ledger.account(NODE).reconciliation.tombstones


def test_ledger_follows_changes_of_a_pods_size_and_starting_state_without_counting_the_pod_twice(
    ledger: Ledger,
) -> None:
    reserve(ledger)
    ledger.create_answered(a_pod(starting=True), 10)
    for _ in range(3):
        ledger.pod_observed(a_pod(starting=True))
    assert held(ledger) == SIZE
    assert ledger.account(NODE).starting == 1

    ledger.pod_observed(a_pod(nominal=a_size(3_000)))

    assert held(ledger) == a_size(3_000)
    assert ledger.account(NODE).starting == 0


def test_pod_seen_on_another_node_than_expected_moves_its_held_capacity_and_optimistic_load_estimate_there(
    ledger: Ledger,
) -> None:
    report(ledger, 1, "foreign.1")
    report(ledger, 1, "foreign.2", node_uid=OTHER)
    reserve(ledger)
    ledger.create_answered(a_pod(), 10)

    ledger.pod_observed(a_pod(node_name="node-b"))
    assert held(ledger) == ZERO
    assert held(ledger, OTHER) == SIZE
    assert optimistic(ledger) == SIZE
    assert optimistic(ledger, OTHER) == a_size(2_000, 2 * GIB)

    ledger.pod_ended("pod-1", X, "node-b")
    assert held(ledger, OTHER) == ZERO
    assert optimistic(ledger, OTHER) == SIZE


def test_pod_seen_on_an_unknown_node_holds_no_capacity_until_that_node_appears(ledger: Ledger) -> None:
    ledger.pod_observed(a_pod())

    ledger.pod_observed(a_pod(node_name="node-c"))
    assert held(ledger) == ZERO

    ledger.node_appeared("uid-of-node-c", "node-c")
    assert held(ledger, "uid-of-node-c") == SIZE


def test_pods_of_other_workloads_hold_capacity_but_do_not_count_as_sandboxes(ledger: Ledger) -> None:
    ledger.pod_observed(a_pod(None, pod_uid="foreign", starting=True))
    account = ledger.account(NODE)
    assert held(ledger) == SIZE
    assert (account.sandboxes, account.starting) == (0, 0)

    ledger.pod_observed(a_pod(None, pod_uid="foreign", starting=False))
    ledger.pod_ended("foreign", None, "node-a")

    assert held(ledger) == ZERO
    assert account.starting == 0


# --- Pods that kube-scheduler binds after their creation ---


def test_pod_bound_to_another_node_than_reserved_holds_capacity_only_there(ledger: Ledger) -> None:
    reserve(ledger)
    ledger.create_answered(a_pod(), 5)

    ledger.pod_observed(a_pod(node_name="node-b"))

    assert held(ledger) == ZERO
    assert held(ledger, OTHER) == SIZE


def test_pod_seen_on_an_unexpected_node_still_holds_capacity_there_after_a_late_create_response(ledger: Ledger) -> None:
    reserve(ledger)
    ledger.pod_observed(a_pod(node_name="node-b"))

    ledger.create_answered(a_pod(), 5)

    assert held(ledger) == ZERO
    assert held(ledger, OTHER) == SIZE


def test_pod_seen_on_two_nodes_is_recorded_as_ended_on_the_node_where_it_was_last_seen(
    ledger: Ledger,
) -> None:
    ledger.pod_observed(a_pod())

    for _ in range(2):
        ledger.pod_ended("pod-1", X, "node-b")

    assert held(ledger) == ZERO
    assert not ledger.account(NODE).reconciliation.tombstones
    report(ledger, 1, X, node_uid=OTHER)
    assert reconciled(ledger, OTHER) == ZERO


@pytest.mark.parametrize("outcome", ["refused", "ended too"])
def test_sandbox_in_a_node_report_counts_as_load_even_if_a_pod_with_the_same_id_ended_on_another_node(
    ledger: Ledger, outcome: str
) -> None:
    """A previous operator created the Pod on node-b, so a report from node-a describes a second, real sandbox."""
    reserve(ledger)
    ledger.pod_observed(a_pod(pod_uid="of another", node_name="node-b"))
    ledger.pod_ended("of another", X, "node-b")

    if outcome == "refused":
        ledger.release(X)
    else:
        ledger.pod_cache_reached(20)
        ledger.create_answered(a_pod(pod_uid="of another", node_name="node-b"), 10)
    report(ledger, 2, X)

    assert (held(ledger), reconciled(ledger)) == (ZERO, SIZE)
    verify_sums(ledger)


def test_copy_of_a_pod_with_its_labels_is_no_second_sandbox(ledger: Ledger) -> None:
    ledger.pod_observed(a_pod())

    ledger.pod_observed(a_pod(pod_uid="copy"))

    assert ledger.account(NODE).sandboxes == 1


@pytest.mark.parametrize(("nominal", "requested"), [(a_size(2000), SIZE), (SIZE, a_size(500))])
def test_ledger_follows_a_change_of_only_the_size_or_only_the_requests(ledger: Ledger, nominal, requested) -> None:
    ledger.pod_observed(a_pod())

    ledger.pod_observed(a_pod(nominal=nominal, requests=some_requests(requested)))

    assert (held(ledger), ledger.account(NODE).requested.cpu) == (nominal, requested.cpu_millicores)


@pytest.mark.parametrize(("attempt_id", "on_new_node"), [(X, SIZE), (None, ZERO)])
def test_only_a_sandbox_takes_its_optimistic_load_along_to_another_node(ledger, attempt_id, on_new_node) -> None:
    ledger.pod_observed(a_pod(attempt_id, node_name="unknown"))
    ledger.pod_observed(a_pod(attempt_id))
    report(ledger, 1, X)
    report(ledger, 1, node_uid=OTHER)

    ledger.pod_observed(a_pod(attempt_id, node_name="node-b"))

    assert (optimistic(ledger), optimistic(ledger, OTHER)) == (SIZE - on_new_node, on_new_node)


@pytest.mark.parametrize(("attempt_id", "expected"), [("claimer.1", SIZE), (None, ZERO)])
def test_pod_that_changes_hands_stays_in_the_optimistic_load_only_as_a_sandbox(ledger, attempt_id, expected) -> None:
    ledger.pod_observed(a_pod())
    report(ledger, 1, X)

    ledger.replace_attempt(ledger.attempt(X), a_pod(attempt_id))

    assert (optimistic(ledger), held(ledger)) == (expected, SIZE)
