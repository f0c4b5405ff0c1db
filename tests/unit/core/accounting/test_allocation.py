"""Tests what an allocation says about its Pod."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from tests.support.builders import a_pod, some_requests
from tests.unit.core.accounting.helpers import NODE, SIZE, X, reserve


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"namespace": "team"}, False),
        ({"namespace": "team", "is_daemon": True}, True),
        ({"namespace": "kube-system"}, True),
        ({"namespace": "sandberth-system"}, True),
        ({"namespace": "kube-system", "attempt_id": X}, False),
        ({"namespace": "kube-system", "by_extender": True}, False),
    ],
)
def test_system_pod_is_a_daemon_or_in_a_system_namespace_and_was_not_placed_by_us(ledger, changes, expected):
    ledger.pod_observed(replace(a_pod(None), **changes))

    assert ledger.pod("pod-1").is_system_pod is expected


@pytest.mark.parametrize(
    ("warm", "is_stuck", "expected"), [(False, False, False), (True, False, True), (True, True, False)]
)
def test_only_a_warm_pod_that_is_not_stuck_gives_way(ledger, warm, is_stuck, expected):
    ledger.pod_observed(a_pod())

    ledger.set_warm(X, warm=warm)
    ledger.set_stuck(X, is_stuck=is_stuck)

    assert ledger.attempt(X).gives_way is expected


def test_listeners_hear_of_a_pod_becoming_warm_only_once(ledger):
    ledger.pod_observed(a_pod())
    ledger.subscribe(listener := Mock())

    for _ in range(2):
        ledger.set_warm(X, warm=True)

    listener.allocation_changed.assert_called_once_with(ledger.attempt(X))


@pytest.mark.parametrize("is_plain", [False, True])
def test_reservation_keeps_its_namespace_and_kind_if_an_early_pod_ends(ledger, is_plain):
    ledger.reserve(X, NODE, SIZE, some_requests(SIZE), "team", is_plain=is_plain)
    ledger.pod_observed(a_pod())

    ledger.pod_ended("pod-1", X, "node-a")

    assert (ledger.attempt(X).namespace, ledger.attempt(X).is_plain) == ("team", is_plain)


@pytest.mark.parametrize("is_old", [False, True])
def test_allocation_knows_the_sandbox_and_the_age_of_a_pod_that_it_did_not_reserve(ledger, is_old):
    ledger.pod_observed(replace(a_pod("box-uid.2"), is_old=is_old))

    assert (ledger.pod("pod-1").sandbox_uid, ledger.pod("pod-1").is_old) == ("box-uid", is_old)


def test_reserved_pod_is_a_new_sandbox_that_can_give_way_once_it_is_warm(ledger):
    reserve(ledger)
    allocation = ledger.attempt(X)

    ledger.set_warm(X, warm=True)

    assert allocation.gives_way
    assert not any((allocation.is_old, allocation.is_daemon, allocation.is_plain, allocation.is_deleted))
