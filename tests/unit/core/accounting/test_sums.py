"""Tests what each kind of Pod adds to the sums of its node, and the figures that follow from them."""

from dataclasses import asdict, replace

import pytest

from sandberth.core.accounting.ledger import PodAllocation
from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.accounting.reconciliation import unconfirmed_among
from sandberth.core.resources import ZERO, Requests, Resources
from tests.support.builders import NOW_S, a_pod, a_report, a_size
from tests.unit.core.accounting.helpers import NODE, SIZE, X, optimistic, report, reserve

REQUESTS = Requests(10, 200, memory_burst_bytes=72, cpu_limit_millicores=70)
POD = PodAllocation("pod", "box", "node-a", Resources(30, 1000), REQUESTS, starting=True)
UNLIMITED = replace(REQUESTS, is_memory_unlimited=True)

HELD = {"held_cpu": 30, "held_memory": 1000, "requested.cpu": 10, "requested.memory": 200}
PLACED = {"placed.nominal_cpu": 30, "placed.requested_cpu": 10, "placed.memory": 1000, "placed.pods": 1}
OTHERS = {name.replace("placed", "others"): amount for name, amount in PLACED.items()}
FOREIGN = {"foreign.cpu_millicores": 30, "foreign.memory_bytes": 1000}
OURS = HELD | PLACED | {"burst_memory": 72, "score.padding_cpu": 70}
SANDBOX = OURS | {"sandboxes": 1, "starting": 1, "sandbox_cpu_limits": 70}
WARM = OURS | {"warm": 1, "score.warm_cpu": 30, "score.warm_memory": 1000, "score.warm_padding_cpu": 70}
PLAIN = HELD | PLACED | FOREIGN | {"plain_burst_memory": 72}


def sums_of(account):
    """Return all sums of an account that are not 0."""
    sums = {}
    for name, value in asdict(account).items():
        if isinstance(value, dict):
            sums |= {f"{name}.{part}": amount for part, amount in value.items()}
        else:
            sums[name] = value
    del sums["changes"]
    return {name: amount for name, amount in sums.items() if isinstance(amount, int) and amount}


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        pytest.param({}, SANDBOX, id="Sandbox"),
        pytest.param({"by_extender": True}, SANDBOX, id="Sandbox of the optional scheduler"),
        pytest.param({"attempt_id": "warm"}, WARM, id="warm Pod"),
        pytest.param({"attempt_id": None}, HELD | OTHERS | FOREIGN, id="other Pod"),
        pytest.param({"attempt_id": None, "by_extender": True}, PLAIN, id="plain Pod"),
        pytest.param(
            {"attempt_id": None, "by_extender": True, "requests": UNLIMITED},
            PLAIN | {"unrequested_memory": 728},
            id="plain Pod without a memory limit",
        ),
    ],
)
def test_each_pod_adds_its_amounts_until_it_ends(ledger, changes, expected):
    kind = replace(POD, **changes)
    pods = [replace(kind, pod_uid=f"pod-{n}", attempt_id=kind.attempt_id and f"{kind.attempt_id}.{n}") for n in (1, 2)]
    account = ledger.account(NODE)

    for pod in pods:
        ledger.pod_observed(pod)
        ledger.set_warm(pod.attempt_id, warm=kind.attempt_id == "warm")
    assert sums_of(account) == {name: 2 * amount for name, amount in expected.items()}

    for pod in pods:
        ledger.pod_ended(pod.pod_uid, pod.attempt_id, "node-a")
    assert sums_of(account) == {}


def test_sandbox_that_is_large_enough_gets_no_padding_and_counts_with_a_request_above_its_size(ledger):
    ledger.pod_observed(a_pod(nominal=Resources(100, 5), requests=Requests(1, 9, is_memory_unlimited=True)))
    account = ledger.account(NODE)

    assert (account.score.padding_cpu, account.unrequested_memory) == (0, 0)
    assert (account.placed.size, account.sandbox_cpu_limits) == (Resources(100, 9), 100)


def add_one_of_each(ledger):
    ledger.pod_observed(POD)
    ledger.pod_observed(replace(POD, pod_uid="other", attempt_id=None, nominal=Resources(500, 1)))
    ledger.pod_observed(replace(POD, pod_uid="warm", attempt_id="warm", nominal=Resources(40, 2)))
    ledger.set_warm("warm", warm=True)
    return ledger.account(NODE)


def test_derived_figures_add_up_the_right_pods(ledger):
    account = add_one_of_each(ledger)

    assert account.promised_cpu == 70 + 500
    assert account.sandboxes_and_warm_pods == 2
    assert account.score.warm == Resources(40, 2)
    assert unconfirmed_among(account.allocations.values(), None) == (2, Resources(70, 1002))
    assert account.reserved_memory() == 1003
    assert account.reserved_memory(added_size=10, added_request=10) == 1013
    assert account.reserved_memory(added_size=10, added_request=500) == 1100


def test_score_pads_small_sandboxes_and_counts_warm_pods_only_on_request(ledger):
    account = add_one_of_each(ledger)

    assert account.scored_cpu(AccountingMode.RECONCILED, NOW_S, with_warm=True) == 500 + 100 + 100
    assert account.scored_cpu(AccountingMode.RECONCILED, NOW_S, with_warm=False) == 500 + 100


def test_score_without_accounting_changes_only_with_a_report(ledger):
    report(ledger, 1)
    account = add_one_of_each(ledger)
    assert account.scored_cpu(AccountingMode.METRICS, NOW_S, with_warm=False) == 0

    ledger.accept_report(a_report(NODE, 2, allocated=account.held), NOW_S)
    ledger.pod_ended("pod", "box", "node-a")

    assert account.scored_cpu(AccountingMode.METRICS, NOW_S, with_warm=False) == 500 + 100


def test_warm_pod_that_a_report_lacks_does_not_make_the_score_negative(ledger):
    report(ledger, 1)
    ledger.pod_observed(a_pod())
    ledger.set_warm(X, warm=True)

    assert ledger.account(NODE).scored_cpu(AccountingMode.OPTIMISTIC, NOW_S, with_warm=False) == 0


def test_only_a_sandbox_counts_as_starting_whenever_its_pod_says_so(ledger):
    account = add_one_of_each(ledger)
    counts = []

    for starting in (False, True):
        for allocation in list(account.allocations.values()):
            account.set_starting(allocation, starting=starting)
        counts.append(account.starting)

    assert counts == [0, 1]


def test_creates_in_progress_are_counted_until_each_is_answered(ledger):
    report(ledger, 1)
    for number in range(3):
        reserve(ledger, f"box.{number}")
    ledger.create_answered(a_pod("box.0", starting=True), 5)
    sums = ledger.account(NODE).optimistic

    assert sums.creates_in_progress == 2
    assert sums.load(AccountingMode.IN_PROGRESS) == SIZE + SIZE
    assert sums.load(AccountingMode.OPTIMISTIC) == SIZE + SIZE + SIZE


def test_only_resizing_a_sandbox_changes_the_optimistic_load_and_each_resize_counts_as_a_change(ledger):
    report(ledger, 1)
    for cpu in (1000, 3000):
        ledger.pod_observed(a_pod(None, pod_uid="other", nominal=a_size(cpu)))
    assert optimistic(ledger) == ZERO

    for cpu in (1000, 1500):
        ledger.pod_observed(a_pod(nominal=a_size(cpu)))

    assert optimistic(ledger) == Resources(500, 0)
    assert ledger.account(NODE).changes == 2


@pytest.mark.parametrize(("complete", "expected_cpu"), [(True, 1500 + 1000 + 20), (False, 2300 + 20)])
def test_new_leader_adds_the_sandboxes_that_the_last_report_lacks(ledger, complete, expected_cpu):
    """The report counts 500m for other Pods, of which 300m are left. Only totals can show that."""
    ledger.accept_report(a_report(NODE, allocated=a_size(1500), sandboxes={X: SIZE}, complete=complete), NOW_S)
    ledger.pod_observed(a_pod(X))
    ledger.pod_observed(a_pod("new.1", pod_uid="new"))
    ledger.pod_observed(a_pod(None, pod_uid="other", nominal=a_size(300)))
    reserve(ledger, "pending.1", size=a_size(20))
    account = ledger.account(NODE)

    ledger.rebuild_optimistic_sums()

    assert optimistic(ledger).cpu_millicores == expected_cpu
    assert account.scored_cpu(AccountingMode.METRICS, NOW_S, with_warm=True) == 1500 + 80


@pytest.mark.parametrize(("used", "expected"), [(None, None), (a_size(700), 700)])
def test_used_cpu_is_that_of_the_last_report(ledger, used, expected):
    ledger.accept_report(a_report(NODE, 1, used=a_size(1)), NOW_S)

    ledger.accept_report(a_report(NODE, 2, used=used), NOW_S)

    assert ledger.account(NODE).last_report.used_cpu == expected
