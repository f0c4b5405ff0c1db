"""Tests how the ledger handles Nodes that are added, deleted, and recreated under the same name."""

import pytest

from sandberth.core.accounting.ledger import Ledger
from sandberth.core.resources import ZERO
from tests.support.builders import GIB, NOW_S, a_pod, a_report, a_size
from tests.unit.core.accounting.helpers import NODE, OTHER, SIZE, X, held, report, reserve


def test_ledger_counts_the_pods_of_an_unknown_node_once_the_node_appears(ledger: Ledger) -> None:
    ledger.pod_observed(a_pod(node_name="node-c"))
    ledger.pod_observed(a_pod(None, pod_uid="foreign", node_name="node-c"))
    ledger.pod_observed(a_pod("gone.1", pod_uid="gone", node_name="node-c"))
    ledger.pod_ended("gone", "gone.1", "node-c")

    ledger.node_appeared("uid-of-node-c", "node-c")

    assert held(ledger, "uid-of-node-c") == a_size(2_000, 2 * GIB)


def test_node_recreated_with_the_same_name_gets_its_pods_and_reservations_back(ledger: Ledger) -> None:
    ledger.pod_observed(a_pod("seen.1", pod_uid="seen"))
    reserve(ledger)

    ledger.node_vanished(NODE)
    ledger.node_appeared("new-uid", "node-a")

    account = ledger.account("new-uid")
    assert held(ledger, "new-uid") == a_size(2_000, 2 * GIB)
    assert (account.sandboxes, account.optimistic.creates_in_progress) == (2, 1)
    with pytest.raises(KeyError):
        ledger.account(NODE)

    ledger.release(X)
    ledger.pod_ended("seen", "seen.1", "node-a")
    assert held(ledger, "new-uid") == ZERO
    assert account.optimistic.creates_in_progress == 0


def test_recreated_node_takes_over_the_allocations_even_before_the_old_node_is_seen_as_deleted(ledger: Ledger) -> None:
    reserve(ledger)

    ledger.node_appeared("new-uid", "node-a")
    ledger.node_vanished(NODE)

    assert held(ledger, "new-uid") == SIZE
    assert {account.node_uid for account in ledger.accounts()} == {"new-uid", OTHER}


def test_ledger_ignores_a_report_with_the_old_uid_of_a_recreated_node(ledger: Ledger) -> None:
    ledger.node_vanished(NODE)
    ledger.node_appeared("new-uid", "node-a")

    assert not ledger.accept_report(a_report(NODE, 9), NOW_S)


def test_reservation_released_after_its_node_was_deleted_holds_no_capacity_on_the_recreated_node(
    ledger: Ledger,
) -> None:
    reserve(ledger)
    ledger.node_vanished(NODE)

    ledger.release(X)
    ledger.node_appeared("new-uid", "node-a")

    assert held(ledger, "new-uid") == ZERO


def test_repeated_node_events_do_not_change_the_held_capacity(ledger: Ledger) -> None:
    reserve(ledger)
    assert ledger.node_appeared(NODE, "node-a") is ledger.account(NODE)
    assert held(ledger) == SIZE

    ledger.node_vanished(NODE)
    ledger.node_vanished(NODE)
    ledger.node_appeared("new-uid", "node-a")

    assert held(ledger, "new-uid") == SIZE


def test_node_that_appears_again_keeps_its_report(ledger: Ledger) -> None:
    report(ledger)

    assert ledger.node_appeared(NODE, "node-a").report is not None


def test_only_sandboxes_count_among_the_pods_of_unknown_nodes_and_none_is_kept_after_its_end(ledger: Ledger) -> None:
    pods = [
        a_pod("box.1", pod_uid="box", node_name="gone"),
        a_pod("warm.1", pod_uid="warm", node_name="gone"),
        a_pod(None, pod_uid="other", node_name="gone"),
        a_pod(None, pod_uid="alone", node_name="also-gone"),
    ]
    for pod in pods:
        ledger.pod_observed(pod)
    ledger.set_warm("warm.1", warm=True)
    assert ledger.sandboxes_without_node() == {"gone": 1}

    for pod in pods:
        ledger.pod_ended(pod.pod_uid, pod.attempt_id, pod.node_name)
    ledger.node_vanished(NODE)

    assert ledger._without_node == {}


@pytest.mark.parametrize("starting", [False, True])
def test_pod_that_changes_before_its_node_is_known_counts_as_it_was_last_seen(ledger: Ledger, starting: bool) -> None:
    ledger.pod_observed(a_pod("warm.1", node_name="late"))
    ledger.replace_attempt(ledger.attempt("warm.1"), a_pod(node_name="late", starting=not starting))
    ledger.pod_observed(a_pod(node_name="late", starting=starting))

    account = ledger.node_appeared("uid-of-late", "late")

    assert (account.sandboxes, account.starting) == (1, starting)
