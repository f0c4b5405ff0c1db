"""Tests how the ledger handles node reports: their order, ended Pods, zombies and optimistic load."""

import inspect

import pytest

from sandberth.core.accounting import account as account_module
from sandberth.core.accounting import ledger as ledger_module
from sandberth.core.accounting.ledger import Ledger
from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.resources import ZERO, Resources
from tests.support.builders import GIB, NOW_S, a_pod, a_report, a_size
from tests.unit.core.accounting.helpers import NODE, OTHER, SIZE, X, held, optimistic, reconciled, report, reserve

# --- Node reports ---


def test_node_report_that_omits_a_new_pod_does_not_free_the_capacity_of_the_pod(ledger: Ledger) -> None:
    reserve(ledger)
    ledger.create_answered(a_pod(), 10)

    report(ledger, 1)

    assert reconciled(ledger) == SIZE


def test_pod_listed_in_a_node_report_before_its_create_response_counts_once(ledger: Ledger) -> None:
    reserve(ledger)
    report(ledger, 1, X)
    assert reconciled(ledger) == SIZE

    ledger.create_answered(a_pod(), 10)
    ledger.pod_observed(a_pod())

    assert reconciled(ledger) == SIZE


def test_late_delete_response_does_not_subtract_an_ended_pod_from_the_node_load_a_second_time(ledger: Ledger) -> None:
    report(ledger, 1, X, "foreign.1")
    ledger.pod_observed(a_pod())
    ledger.pod_observed(a_pod("foreign.1", pod_uid="foreign"))
    ledger.pod_ended("pod-1", X, "node-a")
    report(ledger, 2, "foreign.1")

    ledger.delete_answered(X)

    assert optimistic(ledger) == reconciled(ledger) == SIZE


def test_pod_listed_in_a_node_report_before_its_watch_event_counts_once_and_not_as_starting(ledger: Ledger) -> None:
    report(ledger, 1, X)

    ledger.pod_observed(a_pod())

    account = ledger.account(NODE)
    assert optimistic(ledger) == reconciled(ledger) == SIZE
    assert (account.optimistic.creates_in_progress, account.starting) == (0, 0)


def test_modules_that_track_node_capacity_do_not_read_the_clock() -> None:
    sources = inspect.getsource(ledger_module) + inspect.getsource(account_module)

    assert not any(word in sources for word in ("import time", "datetime", "monotonic(", "reported_at"))


def test_reservation_for_an_unanswered_pod_create_does_not_expire_with_time_or_node_reports(ledger: Ledger) -> None:
    reserve(ledger)
    ledger.accept_report(a_report(NODE, 1), NOW_S)

    ledger.accept_report(a_report(NODE, 2), NOW_S + 10**9)

    assert held(ledger) == SIZE
    assert ledger.account(NODE).accounted(AccountingMode.RECONCILED, NOW_S + 10**12) == SIZE


def test_report_of_a_restarted_reporter_replaces_the_earlier_list_of_sandboxes(ledger: Ledger) -> None:
    report(ledger, 7, X, "foreign.1")
    ledger.pod_observed(a_pod())

    accepted = ledger.accept_report(
        a_report(NODE, 1, epoch=2, allocated=SIZE, sandboxes={X: SIZE}),
        NOW_S,
    )

    assert accepted
    assert reconciled(ledger) == SIZE


def test_known_pod_still_counts_as_load_after_an_empty_node_report_from_a_restarted_reporter(ledger: Ledger) -> None:
    report(ledger, 7, X, "foreign.1")
    ledger.pod_observed(a_pod())

    ledger.accept_report(a_report(NODE, 1, epoch=2), NOW_S)

    assert reconciled(ledger) == SIZE


@pytest.mark.parametrize(("epoch", "sequence"), [(2, 5), (2, 4), (1, 99)])
def test_node_report_that_is_not_newer_than_the_previous_one_is_ignored(
    ledger: Ledger, epoch: int, sequence: int
) -> None:
    ledger.accept_report(a_report(NODE, 5, epoch=2), NOW_S)

    taken = ledger.accept_report(a_report(NODE, sequence, epoch=epoch, sandboxes={"y.1": SIZE}), NOW_S)

    assert not taken
    assert reconciled(ledger) == ZERO


def test_report_from_an_unknown_node_is_ignored(ledger: Ledger) -> None:
    assert not ledger.accept_report(a_report("nobody"), NOW_S)


def test_reports_of_a_recreated_nodecapacity_are_accepted_and_those_of_the_old_object_ignored(ledger: Ledger) -> None:
    assert ledger.accept_report(a_report(NODE, 50, history="old"), NOW_S)

    assert ledger.accept_report(a_report(NODE, 1, history="new"), NOW_S)
    assert not ledger.accept_report(a_report(NODE, 51, history="old"), NOW_S)
    assert ledger.accept_report(a_report(NODE, 2, history="new"), NOW_S)


def test_incomplete_node_report_updates_the_totals_but_not_the_list_of_sandboxes(ledger: Ledger) -> None:
    report(ledger, 1, "foreign.1")

    report(ledger, 2, "foreign.2", "foreign.3", complete=False)

    account = ledger.account(NODE)
    assert set(account.reconciliation.reported_only) == {"foreign.1"}
    assert account.accounted(AccountingMode.METRICS, NOW_S) == a_size(2_000, 2 * GIB)


def test_sandbox_placed_by_another_replica_is_counted_from_the_node_report_until_its_pod_is_seen(
    ledger: Ledger,
) -> None:
    report(ledger, 1, X)
    assert reconciled(ledger) == SIZE
    assert held(ledger) == ZERO

    ledger.pod_observed(a_pod())
    assert reconciled(ledger) == held(ledger) == SIZE

    ledger.pod_ended("pod-1", X, "node-a")
    report(ledger, 2, X)
    assert reconciled(ledger) == ZERO


def test_node_report_adds_no_load_for_a_sandbox_that_has_a_reservation_on_another_node(ledger: Ledger) -> None:
    reserve(ledger)

    report(ledger, 1, X, node_uid=OTHER)

    assert reconciled(ledger, OTHER) == ZERO


def test_sandbox_listed_by_three_node_reports_after_its_pod_ended_counts_as_a_zombie(ledger: Ledger) -> None:
    ledger.pod_observed(a_pod())
    ledger.pod_ended("pod-1", X, "node-a")
    account = ledger.account(NODE)

    report(ledger, 1, X)
    report(ledger, 2, X)
    assert (account.reconciliation.zombies, reconciled(ledger)) == (0, ZERO)

    report(ledger, 3, X)
    assert (account.reconciliation.zombies, reconciled(ledger)) == (1, SIZE)

    # The ledger hears of the Pod's end a second time when the finished Pod is deleted.
    ledger.pod_ended("pod-1", X, "node-a")
    assert (account.reconciliation.zombies, reconciled(ledger)) == (1, SIZE)

    report(ledger, 4)
    assert (account.reconciliation.zombies, reconciled(ledger)) == (0, ZERO)


def test_sandbox_listed_by_three_consecutive_node_reports_without_any_pod_counts_as_a_zombie(ledger: Ledger) -> None:
    account = ledger.account(NODE)
    seen = []

    for number in range(1, 4):
        report(ledger, number, X)
        seen.append((account.reconciliation.zombies, reconciled(ledger)))
    report(ledger, 4)
    report(ledger, 5, X)

    assert seen == [(0, SIZE), (0, SIZE), (1, SIZE)]
    assert account.reconciliation.zombies == 0, "only reports in a row make a zombie"


def test_sandbox_stops_counting_as_a_zombie_when_its_pod_is_observed_again(ledger: Ledger) -> None:
    ledger.pod_ended("pod-1", X, "node-a")
    for sequence in (1, 2, 3):
        report(ledger, sequence, X)

    ledger.pod_observed(a_pod())

    assert ledger.account(NODE).reconciliation.zombies == 0
    assert reconciled(ledger) == SIZE


def test_ledger_forgets_an_ended_pod_only_after_two_consecutive_node_reports_omit_it(ledger: Ledger) -> None:
    ledger.pod_ended("pod-1", X, "node-a")
    report(ledger, 1)
    report(ledger, 2, X)
    assert reconciled(ledger) == ZERO

    report(ledger, 3)
    assert X in ledger.account(NODE).reconciliation.tombstones

    report(ledger, 4)
    assert X not in ledger.account(NODE).reconciliation.tombstones


def test_incomplete_node_reports_do_not_make_the_ledger_forget_an_ended_pod(ledger: Ledger) -> None:
    ledger.pod_ended("pod-1", X, "node-a")

    for sequence in (1, 2, 3):
        report(ledger, sequence, complete=False)

    assert X in ledger.account(NODE).reconciliation.tombstones


def test_ledger_forgets_several_ended_pods_at_once_when_two_node_reports_omit_them(ledger: Ledger) -> None:
    for number in range(5):
        ledger.pod_ended(f"pod-{number}", f"sandbox-{number}.1", "node-a")

    report(ledger, 1)
    report(ledger, 2)

    assert not ledger.account(NODE).reconciliation.tombstones


# --- Node load in the optimistic accounting mode ---


def test_optimistic_node_load_rises_once_on_pod_creation_and_falls_once_on_deletion(ledger: Ledger) -> None:
    report(ledger, 1, "foreign.1")
    reserve(ledger)
    assert optimistic(ledger) == a_size(2_000, 2 * GIB)
    ledger.create_answered(a_pod(), 10)
    ledger.create_answered(a_pod(), 10)
    ledger.pod_observed(a_pod())
    assert optimistic(ledger) == a_size(2_000, 2 * GIB)

    ledger.delete_answered(X)
    ledger.delete_answered(X)
    assert optimistic(ledger) == SIZE
    assert held(ledger) == SIZE

    ledger.pod_ended("pod-1", X, "node-a")
    ledger.pod_ended("pod-1", X, "node-a")
    assert optimistic(ledger) == SIZE
    assert held(ledger) == ZERO


@pytest.mark.parametrize(
    "events",
    ["listed", "listed listed", "omitted", "listed omitted", "omitted listed", "incomplete", "listed deleted"],
)
def test_deleted_pod_leaves_no_load_whatever_is_reported_while_it_terminates(ledger: Ledger, events: str) -> None:
    ledger.pod_observed(a_pod())
    report(ledger, 1, "other.1", X)
    ledger.delete_answered(X)

    for sequence, event in enumerate(events.split(), 2):
        match event:
            case "listed":
                report(ledger, sequence, "other.1", X)
            case "omitted":
                report(ledger, sequence, "other.1")
            case "incomplete":
                ledger.accept_report(a_report(NODE, sequence, allocated=SIZE + SIZE, complete=False), NOW_S)
            case "deleted":
                ledger.delete_answered(X)
    ledger.pod_ended("pod-1", X, "node-a")

    assert optimistic(ledger) == SIZE, "only the other sandbox is left"


@pytest.mark.parametrize("end", ["ended", "passed", "deleted"])
def test_pod_is_subtracted_from_the_optimistic_load_estimate_regardless_of_how_it_ends(
    ledger: Ledger, end: str
) -> None:
    report(ledger, 1, "foreign.1")
    reserve(ledger)
    ledger.create_answered(a_pod(), 10)

    match end:
        case "ended":
            ledger.pod_ended("pod-1", X, "node-a")
        case "passed":
            ledger.pod_cache_reached(10)
        case _:
            ledger.delete_answered(X)

    assert optimistic(ledger) == SIZE


def test_resized_pod_is_fully_subtracted_from_the_optimistic_load_estimate_when_it_ends(ledger: Ledger) -> None:
    report(ledger, 1, "foreign.1")
    reserve(ledger)
    ledger.create_answered(a_pod(), 10)
    ledger.pod_observed(a_pod(nominal=a_size(3_000, 2 * GIB)))
    assert optimistic(ledger) == a_size(4_000, 3 * GIB)

    ledger.pod_ended("pod-1", X, "node-a")

    assert optimistic(ledger) == SIZE


def test_new_node_report_replaces_the_load_that_was_estimated_from_pods_created_after_the_previous_report(
    ledger: Ledger,
) -> None:
    report(ledger, 1)
    reserve(ledger)
    ledger.create_answered(a_pod(), 10)

    report(ledger, 2, X)

    assert optimistic(ledger) == SIZE


def test_optimistic_load_estimate_does_not_become_negative_when_a_pod_missing_from_the_node_report_ends(
    ledger: Ledger,
) -> None:
    report(ledger, 1)
    ledger.pod_observed(a_pod())

    ledger.pod_ended("pod-1", X, "node-a")

    assert optimistic(ledger) == ZERO


def test_subtracting_an_ended_pod_from_the_optimistic_load_estimate_clamps_each_resource_at_zero(
    ledger: Ledger,
) -> None:
    ledger.accept_report(a_report(NODE, 1, allocated=Resources(5_000, 1)), NOW_S)
    ledger.pod_observed(a_pod())

    ledger.pod_ended("pod-1", X, "node-a")

    assert optimistic(ledger) == Resources(4_000, 0)


def test_optimistic_accounting_does_not_add_a_pod_that_this_operator_process_did_not_create(ledger: Ledger) -> None:
    report(ledger, 1)

    ledger.pod_observed(a_pod())

    assert optimistic(ledger) == ZERO
    assert reconciled(ledger) == SIZE


def test_end_of_a_pod_that_we_did_not_delete_is_subtracted_even_if_the_report_does_not_list_it(ledger: Ledger) -> None:
    ledger.pod_observed(a_pod())
    report(ledger, 1, "other.1")

    ledger.pod_ended("pod-1", X, "node-a")

    assert optimistic(ledger) == ZERO
