"""Tests which node remembers which ended Pod, and when a sandbox that only a report lists counts as load."""

import pytest

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.resources import ZERO
from tests.support.builders import NOW_S, a_pod
from tests.unit.core.accounting.helpers import NODE, OTHER, SIZE, X, held, reconciled, report, reserve


def tombstones(ledger):
    """Return the Pod that each node remembers as ended."""
    by_node = {account.node_name: account.reconciliation.tombstones for account in ledger.accounts()}
    return {name: remembered[X].pod_uid for name, remembered in by_node.items() if remembered}


def run_and_end(ledger, node_name="node-a", pod_uid="pod-1"):
    ledger.pod_observed(a_pod(pod_uid=pod_uid, node_name=node_name))
    ledger.pod_ended(pod_uid, X, node_name)


@pytest.mark.parametrize(("last_named", "expected"), [("node-a", "node-a"), ("", "node-a"), ("node-b", "node-b")])
def test_tombstone_goes_to_the_node_that_the_pods_last_event_names_if_any(ledger, last_named, expected):
    ledger.pod_observed(a_pod())

    ledger.pod_ended("pod-1", X, last_named)

    assert tombstones(ledger) == {expected: "pod-1"}


def test_pod_of_another_workload_leaves_no_tombstone(ledger):
    ledger.pod_observed(a_pod(None))

    ledger.pod_ended("pod-1", None, "node-a")

    assert tombstones(ledger) == {}


def test_end_of_an_unknown_pod_leaves_a_tombstone_until_its_attempt_has_an_allocation(ledger):
    for pod_uid in ("pod-1", "pod-2"):
        ledger.pod_ended(pod_uid, X, "node-a")
    assert tombstones(ledger) == {"node-a": "pod-2"}

    reserve(ledger)
    ledger.pod_ended("pod-3", X, "node-a")

    assert tombstones(ledger) == {}


@pytest.mark.parametrize("is_reserved_again", [False, True])
@pytest.mark.parametrize(("answered_uid", "expected"), [("pod-0", SIZE), ("pod-1", ZERO), ("pod-2", SIZE)])
def test_response_counts_unless_it_names_the_pod_that_has_ended(ledger, is_reserved_again, answered_uid, expected):
    run_and_end(ledger)
    if is_reserved_again:
        reserve(ledger)

    ledger.create_answered(a_pod(pod_uid=answered_uid), 1)

    assert held(ledger) == expected


@pytest.mark.parametrize("reserved_uid", [NODE, OTHER])
@pytest.mark.parametrize("node_name", ["node-a", "node-b"])
def test_pod_that_ends_before_its_create_is_rejected_has_a_tombstone_only_on_its_node(ledger, node_name, reserved_uid):
    reserve(ledger, node_uid=reserved_uid)
    run_and_end(ledger, node_name)

    ledger.release(X)

    assert tombstones(ledger) == {node_name: "pod-1"}


def test_rejected_create_does_not_revive_a_reported_pod_that_has_ended(ledger):
    reserve(ledger)
    report(ledger, 1, X)
    run_and_end(ledger)

    ledger.release(X)

    assert reconciled(ledger) == ZERO


def test_second_pod_of_an_attempt_has_its_own_tombstone_if_the_first_ran_elsewhere(ledger):
    reserve(ledger)
    run_and_end(ledger, "node-b")
    ledger.create_answered(a_pod(pod_uid="pod-2"), 5)

    ledger.pod_ended("pod-2", X, "node-a")

    assert tombstones(ledger) == {"node-a": "pod-2", "node-b": "pod-1"}


def test_response_that_names_an_ended_pod_elsewhere_leaves_a_tombstone_on_both_nodes(ledger):
    reserve(ledger)
    run_and_end(ledger)
    ledger.pod_cache_reached(9)

    ledger.create_answered(a_pod(pod_uid="pod-2", node_name="node-b"), 5)

    assert tombstones(ledger) == {"node-a": "pod-1", "node-b": "pod-2"}


def test_reported_sandbox_stops_counting_when_its_pod_is_first_seen_as_ended(ledger):
    ledger.pod_observed(a_pod(None, pod_uid="other"))
    report(ledger, 1, X)
    assert ledger.account(NODE).accounted(AccountingMode.RECONCILED, NOW_S) == SIZE + SIZE

    ledger.pod_ended("pod-1", X, "node-a")

    assert reconciled(ledger) == SIZE


def test_reported_sandboxes_count_again_after_their_creates_are_rejected_but_are_no_zombies_yet(ledger):
    attempts = ("first.1", "second.1")
    for attempt_id in attempts:
        reserve(ledger, attempt_id)
    report(ledger, 1, *attempts)

    for attempt_id in attempts:
        ledger.release(attempt_id)

    assert reconciled(ledger) == SIZE + SIZE
    assert ledger.account(NODE).reconciliation.zombies == 0


def test_sandbox_that_only_a_report_lists_stops_counting_for_good_once_that_report_has_expired(ledger):
    report(ledger, 1, X)
    report(ledger, 1, node_uid=OTHER)
    account = ledger.account(NODE)

    ledger.expire_reports(NOW_S + 200)
    assert reconciled(ledger) == SIZE

    ledger.expire_reports(NOW_S + 201)
    assert reconciled(ledger) == ZERO

    reserve(ledger)
    ledger.release(X)
    assert account.accounted(AccountingMode.RECONCILED, NOW_S + 201) == ZERO
