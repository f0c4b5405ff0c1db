"""Tests the ledger's record of one node: its load in each accounting mode, its host ports and its counters."""

import pytest

from sandberth.core.accounting.account import Account
from sandberth.core.accounting.allocation import Allocation, AllocationState
from sandberth.core.accounting.ledger import Ledger
from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.accounting.reconciliation import MAX_TOMBSTONES, unconfirmed_among
from sandberth.core.nodes.report import Freshness
from sandberth.core.resources import ZERO, Requests, Resources
from tests.support.builders import GIB, NOW_S, a_pod, a_report, a_size, some_requests

NODE = "uid-of-node-a"


@pytest.fixture
def ledger() -> Ledger:
    ledger = Ledger()
    ledger.node_appeared(NODE, "node-a")
    return ledger


@pytest.fixture
def account(ledger: Ledger) -> Account:
    return ledger.account(NODE)


def sums(account: Account, now_s: float = NOW_S) -> dict[AccountingMode, int]:
    return {mode: account.accounted(mode, now_s).cpu_millicores for mode in AccountingMode}


def test_four_accounting_modes_compute_different_cpu_totals_for_the_same_node(ledger: Ledger, account: Account) -> None:
    ledger.pod_observed(a_pod("old.1", pod_uid="old", nominal=a_size(100)))
    ledger.accept_report(a_report(NODE, allocated=a_size(700), sandboxes={"old.1": a_size(100)}), NOW_S)
    ledger.reserve("pending.1", NODE, a_size(20), some_requests(a_size(20)))
    ledger.reserve("made.1", NODE, a_size(3), some_requests(a_size(3)))
    ledger.create_answered(a_pod("made.1", pod_uid="made", nominal=a_size(3)), 5)

    assert sums(account) == {
        AccountingMode.METRICS: 700,
        AccountingMode.IN_PROGRESS: 720,
        AccountingMode.OPTIMISTIC: 723,
        AccountingMode.RECONCILED: 123,
    }


def test_every_accounting_mode_counts_memory_like_cpu(ledger: Ledger, account: Account) -> None:
    ledger.accept_report(a_report(NODE, allocated=Resources(0, 7)), NOW_S)
    ledger.reserve("pending.1", NODE, Resources(0, 20), Requests())

    assert account.accounted(AccountingMode.OPTIMISTIC, NOW_S) == Resources(0, 27)
    assert account.accounted(AccountingMode.RECONCILED, NOW_S) == Resources(0, 20)


@pytest.mark.parametrize("mode", list(AccountingMode))
def test_every_accounting_mode_computes_load_from_the_known_pods_if_the_node_has_no_report(
    ledger: Ledger, account: Account, mode: AccountingMode
) -> None:
    ledger.pod_observed(a_pod())

    assert account.accounted(mode, NOW_S) == a_size()


@pytest.mark.parametrize("mode", list(AccountingMode))
def test_every_accounting_mode_computes_load_from_the_known_pods_if_the_node_report_is_stale(
    ledger: Ledger, account: Account, mode: AccountingMode
) -> None:
    ledger.accept_report(a_report(NODE, allocated=a_size(9_000)), NOW_S)
    ledger.pod_observed(a_pod())

    assert account.accounted(mode, NOW_S + 201) == a_size()
    assert (account.accounted(mode, NOW_S + 200) == a_size()) == (mode is AccountingMode.RECONCILED)


def test_reading_the_load_of_a_node_does_not_modify_the_ledger(ledger: Ledger, account: Account) -> None:
    ledger.accept_report(a_report(NODE, sandboxes={"foreign.1": a_size()}), NOW_S)
    ledger.reserve("pending.1", NODE, a_size(), some_requests(a_size()))
    before = repr(account)

    sums(account)
    sums(account, NOW_S + 10_000)

    assert repr(account) == before


def test_report_age_and_freshness_count_from_when_the_operator_first_saw_the_report(
    ledger: Ledger, account: Account
) -> None:
    assert (account.freshness(NOW_S), account.report_age_seconds(NOW_S)) == (Freshness.NO_REPORT, None)

    ledger.accept_report(a_report(NODE), NOW_S)

    assert account.report_age_seconds(NOW_S + 30) == 30
    assert account.freshness(NOW_S + 30) is Freshness.FRESH


def test_ledger_counts_how_many_sandbox_pods_are_missing_from_the_last_node_report(
    ledger: Ledger, account: Account
) -> None:
    ledger.reserve("pending.1", NODE, ZERO, Requests())
    ledger.pod_observed(a_pod("listed.1", pod_uid="p1"))
    ledger.pod_observed(a_pod("unlisted.1", pod_uid="p2"))
    ledger.pod_observed(a_pod(None, pod_uid="p3"))
    assert unconfirmed_among(account.allocations.values(), account.report).pods == 2

    ledger.accept_report(a_report(NODE, sandboxes={"listed.1": a_size()}), NOW_S)

    assert unconfirmed_among(account.allocations.values(), account.report).pods == 1


@pytest.mark.parametrize(
    ("taken", "asked", "clash"),
    [
        (("0.0.0.0", "TCP", 80), ("0.0.0.0", "TCP", 80), True),
        (("0.0.0.0", "TCP", 80), ("10.0.0.1", "TCP", 80), True),
        (("10.0.0.1", "TCP", 80), ("0.0.0.0", "TCP", 80), True),
        (("10.0.0.1", "TCP", 80), ("10.0.0.1", "TCP", 80), True),
        (("10.0.0.1", "TCP", 80), ("10.0.0.2", "TCP", 80), False),
        (("0.0.0.0", "TCP", 80), ("0.0.0.0", "UDP", 80), False),
        (("0.0.0.0", "TCP", 80), ("0.0.0.0", "TCP", 81), False),
    ],
)
def test_host_ports_conflict_if_they_use_the_same_address_or_the_wildcard_address(
    ledger: Ledger, account: Account, taken: tuple[str, str, int], asked: tuple[str, str, int], clash: bool
) -> None:
    ledger.pod_observed(a_pod(requests=Requests(host_ports=(taken,))))

    assert account.requested.host_port_taken(*asked) is clash


def test_a_host_port_is_free_when_its_last_pod_has_gone(ledger: Ledger, account: Account) -> None:
    requests = Requests(host_ports=(("0.0.0.0", "TCP", 80),))
    ledger.pod_observed(a_pod("a.1", pod_uid="p1", requests=requests))
    ledger.pod_observed(a_pod("b.1", pod_uid="p2", requests=requests))

    ledger.pod_ended("p1", "a.1", "node-a")
    assert account.requested.host_port_taken("0.0.0.0", "TCP", 80)

    ledger.pod_ended("p2", "b.1", "node-a")
    assert not account.requested.host_port_taken("0.0.0.0", "TCP", 80)
    assert account.requested.host_ports == {}


def test_change_counter_of_a_node_grows_when_a_pod_is_resized_or_ends_but_not_when_a_pod_is_added(
    ledger: Ledger, account: Account
) -> None:
    ledger.pod_observed(a_pod())
    ledger.pod_observed(a_pod(starting=True))
    assert account.changes == 0

    ledger.pod_observed(a_pod(nominal=a_size(1)))
    ledger.pod_ended("pod-1", "sandbox.1", "node-a")

    assert account.changes == 2


def test_ledger_evicts_the_oldest_records_of_ended_pods_beyond_its_limit() -> None:
    account = Account(NODE, "node-a")

    for number in range(MAX_TOMBSTONES + 2):
        account.reconciliation.add_tombstone(f"s.{number}", None)

    assert len(account.reconciliation.tombstones) == MAX_TOMBSTONES
    assert "s.1" not in account.reconciliation.tombstones
    assert "s.2" in account.reconciliation.tombstones


def test_removing_an_allocation_from_a_node_frees_every_kind_of_resource_that_it_held() -> None:
    account = Account(NODE, "node-a")
    requests = Requests(5, 6, 7, (("vendor/gpu", 2),), (("0.0.0.0", "TCP", 80),))
    allocation = Allocation(
        "s.1", "s.1", "node-a", a_size(8, 9 * GIB), requests, starting=True, state=AllocationState.RESERVED
    )
    account.add(allocation)
    assert (account.requested.cpu, account.requested.memory, account.requested.ephemeral_storage) == (5, 6, 7)
    assert account.requested.extended["vendor/gpu"] == 2
    assert (account.optimistic.in_progress.cpu_millicores, account.optimistic.in_progress.memory_bytes) == (8, 9 * GIB)

    account.remove(allocation)

    assert (account.requested.cpu, account.requested.memory, account.requested.ephemeral_storage) == (0, 0, 0)
    assert account.requested.extended["vendor/gpu"] == 0
    assert (
        account.optimistic.in_progress.cpu_millicores,
        account.optimistic.in_progress.memory_bytes,
        account.optimistic.creates_in_progress,
    ) == (0, 0, 0)
    assert (account.held, account.starting, account.sandboxes) == (ZERO, 0, 0)


def test_newly_added_node_has_no_report() -> None:
    account = Account(NODE, "node-a")

    assert account.report_expired(-1e12)
    assert account.report_age_seconds(NOW_S) is None
