"""Tests each row of the table of transitions at the top of `core/accounting/ledger.py`."""

import pytest

from sandberth.core.accounting.allocation import AllocationState
from sandberth.core.resources import ZERO
from tests.support.builders import a_pod
from tests.unit.core.accounting.helpers import SIZE, X, held, reserve

EVENTS = {
    "reserve": reserve,
    "release": lambda ledger: ledger.release(X),
    "create_answered": lambda ledger: ledger.create_answered(a_pod(), 10),
    "other_pod_created": lambda ledger: ledger.create_answered(a_pod(pod_uid="pod-2"), 20),
    "delete_answered": lambda ledger: ledger.delete_answered(X),
    "pod_observed": lambda ledger: ledger.pod_observed(a_pod()),
    "pod_ended": lambda ledger: ledger.pod_ended("pod-1", X, "node-a"),
    "pod_cache_reached": lambda ledger: ledger.pod_cache_reached(10),
}


@pytest.mark.parametrize(
    ("events", "state"),
    [
        ("reserve", AllocationState.RESERVED),
        ("create_answered", AllocationState.ASSUMED),
        ("pod_observed", AllocationState.OBSERVED),
        ("reserve release", None),
        ("reserve create_answered", AllocationState.ASSUMED),
        ("reserve pod_cache_reached create_answered", None),
        ("reserve pod_observed", AllocationState.OBSERVED_EARLY),
        ("reserve pod_observed create_answered", AllocationState.OBSERVED),
        ("reserve pod_observed release", AllocationState.OBSERVED),
        ("reserve pod_observed pod_ended", AllocationState.RESERVED),
        ("reserve create_answered pod_observed", AllocationState.OBSERVED),
        ("reserve create_answered pod_ended", None),
        ("reserve create_answered pod_cache_reached", None),
        ("pod_observed pod_ended", None),
        ("pod_observed other_pod_created", AllocationState.ASSUMED),
        ("pod_observed delete_answered", AllocationState.OBSERVED),
    ],
)
def test_pod_events_move_an_entry_of_the_capacity_ledger_through_the_expected_states(ledger, events, state):
    for event in events.split():
        EVENTS[event](ledger)

    allocation = ledger.attempt(X)
    actual = None if allocation is None else allocation.state
    assert actual is state
    assert held(ledger) == (ZERO if state is None else SIZE)
