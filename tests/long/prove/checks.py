"""Checks the ledger's invariants against the true state of the cluster and against what the operator can know.

I1: The ledger never counts too little.
I2: Nothing is counted twice.
I3: Nothing is counted without a reason.
I4: No sum is negative.
I5: A repeated event or an old report changes nothing.
I6: An attempt that starts and ends between two reports leaves all sums unchanged.
I7: Once all events have arrived, the ledger equals the true state.
I8: Reading the ledger does not change it.
I9: I1 still holds after a restart of the operator.
I10: Each attempt has one node.
I11: Every add has its remove: a Pod that a report has counted leaves the optimistic load when it ends.

I5, I6, I8, I9 and I11 are checked by the moves of the schedule that they concern.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import fields
from typing import Any

from sandberth.core.accounting.account import Account
from sandberth.core.accounting.ledger import PLACEHOLDER_KEY_PREFIX, Ledger
from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.resources import Resources
from sandberth.kube.resources.pods import PodFacts
from tests.long.prove.knowledge import ZOMBIE_AT, Knowledge
from tests.long.prove.simulated_cluster import Pod, SimulatedCluster, total
from tests.long.prove.simulated_operator import SandboxState, SimulatedOperator
from tests.long.prove.sums import verify_sums


class InvariantError(AssertionError):
    """An invariant does not hold. `invariant` is its name: I1 is an undercount."""

    def __init__(self, invariant: str, text: str) -> None:
        super().__init__(f"{invariant}: {text}")
        self.invariant = invariant


def check(cluster: SimulatedCluster, operator: SimulatedOperator, sandboxes: Iterable[SandboxState]) -> None:
    """Compare each node's totals with the true state and with what the operator can know. Raises InvariantError."""
    known = operator.knowledge
    if operator.fault is not None:
        raise operator.fault
    pending = {sandbox.attempt.attempt_id: sandbox for sandbox in sandboxes if sandbox.attempt is not None}
    node_of_attempt: dict[str, str] = {}
    for name, node_uid in known.nodes.items():
        try:
            account = operator.ledger.account(node_uid)
        except KeyError:
            raise InvariantError("I1", f"{node_uid} has no account") from None
        _nothing_without_a_reason(operator, account, pending, node_of_attempt)
        _never_under(cluster, operator, account, pending)
        if account.reconciliation.reported_only:
            for attempt_id in account.reconciliation.reported_only:
                if not known.counts_by_report(node_uid, attempt_id):
                    raise InvariantError("I3", f"{attempt_id} counts on {name} by a report that must not make it count")
                if attempt_id in account.allocations:
                    raise InvariantError("I2", f"{attempt_id} counts twice on {name}")


def _nothing_without_a_reason(
    operator: SimulatedOperator, account: Account, pending: dict[str, SandboxState], node_of_attempt: dict[str, str]
) -> None:
    """Check that every allocation belongs to an unanswered create or a Pod that may live, and that the sums match."""
    cpu = memory = 0
    name = account.node_name
    for key, allocation in account.allocations.items():
        if allocation.attempt_id is not None and node_of_attempt.setdefault(allocation.attempt_id, name) != name:
            raise InvariantError(
                "I10", f"{key} holds capacity on {name} and on {node_of_attempt[allocation.attempt_id]}"
            )
        if allocation.pod_uid is None:
            sandbox = pending.get(key.removeprefix(PLACEHOLDER_KEY_PREFIX))
            asked = None if sandbox is None or sandbox.attempt is None else sandbox.attempt.body["pod"]
            if asked is None or asked.node_name != name:
                raise InvariantError("I3", f"{key} holds capacity on {name} without a Pod or an unanswered create")
            size = asked.size
        else:
            pod = operator.knowledge.alive(allocation.pod_uid)
            if pod is None or pod.node_name != name:
                raise InvariantError(
                    "I3", f"{key} holds capacity on {name} for a Pod that was seen to end: {allocation.pod_uid}"
                )
            size = pod.nominal
        cpu += size.cpu_millicores
        memory += size.memory_bytes
    if (account.held_cpu, account.held_memory) != (cpu, memory):
        raise InvariantError("I2", f"{name} holds {account.held}, its members are {cpu}, {memory}")
    if account.requested.cpu < 0 or account.requested.memory < 0 or cpu < 0 or memory < 0:
        raise InvariantError("I4", f"{name} has a negative sum")


def _never_under(
    cluster: SimulatedCluster, operator: SimulatedOperator, account: Account, pending: dict[str, SandboxState]
) -> None:
    """Check that every existing Pod, and every Pod that may still be created, has an allocation."""
    known = operator.knowledge
    name = account.node_name
    keys = account.allocations
    for pod in cluster.pods.values():
        attempt_id = _attempt_of(pod, known)
        if _where(pod, known) != name or pod.terminal or pod.uid in keys or attempt_id in keys:
            continue
        if f"{PLACEHOLDER_KEY_PREFIX}{attempt_id}" in keys:
            continue
        if pod.expected or pod.uid in known.pods:
            raise InvariantError("I1", f"{pod.uid} of {pod.attempt_id} is on {name} and holds no capacity")
    for aimed, sandbox in pending.items():
        if sandbox.attempt is None or sandbox.attempt.body["pod"].node_name != name:
            continue
        if aimed not in keys and PLACEHOLDER_KEY_PREFIX + aimed not in keys:
            raise InvariantError("I1", f"the create of {aimed} may still succeed on {name} and holds no capacity")
    machine = cluster.machines[name]
    listed = known.lists.get(account.node_uid)
    if listed and machine.uid == account.node_uid:
        for attempt_id, _ in machine.running.values():
            if (
                attempt_id in listed
                and attempt_id not in keys
                and attempt_id not in account.reconciliation.reported_only
                and known.counts_by_report(account.node_uid, attempt_id)
                and (account.node_uid, attempt_id) not in known.overruled
            ):
                raise InvariantError("I1", f"{attempt_id} runs on {name}, is listed, and does not count")


def _attempt_of(pod: Pod, known: Knowledge) -> str | None:
    """Return the attempt for which a Pod must count: the one that was last seen, or else its first."""
    shown = known.pods.get(pod.uid)
    return (pod.former_attempt_id or pod.attempt_id) if shown is None else shown.attempt_id


def _where(pod: Pod, known: Knowledge) -> str:
    """Return the node on which a Pod must count: where it was last seen, or else the node it was created for."""
    shown = known.pods.get(pod.uid)
    return pod.aimed_at if shown is None else shown.node_name


@contextmanager
def checking_subtraction(operator: SimulatedOperator, pod_uid: str) -> Iterator[None]:
    """Check that an event which ends this Pod subtracts it, if the node's last report has added it (I11)."""
    known = operator.knowledge
    pod = known.alive(pod_uid)
    if pod is None or not _must_be_subtracted(operator, pod):
        yield
        return
    account = operator.ledger.account(known.nodes[pod.node_name])
    before = account.optimistic.delta.cpu_millicores
    yield
    subtracted = before - account.optimistic.delta.cpu_millicores
    if known.alive(pod_uid) is None and subtracted < pod.nominal.cpu_millicores:
        raise InvariantError("I11", f"{pod.attempt_id} has ended, and still counts as load on {pod.node_name}")


def _must_be_subtracted(operator: SimulatedOperator, pod: PodFacts) -> bool:
    known = operator.knowledge
    node_uid = known.nodes.get(pod.node_name, "")
    if pod.attempt_id not in known.to_subtract.get(node_uid, ()):
        return False
    # Optimistic accounting follows one Pod of each attempt, from the response to its create.
    allocation = operator.ledger.attempt(pod.attempt_id)
    return allocation is not None and allocation.pod_uid == pod.uid and not allocation.create_is_unanswered


def check_sums(operator: SimulatedOperator) -> None:
    """Check that the running sums match the allocations, and that no accounting mode gives a negative sum."""
    try:
        verify_sums(operator.ledger)
    except AssertionError as error:
        raise InvariantError("I2", str(error)) from error
    for account in operator.ledger.accounts():
        for mode in AccountingMode:
            amount = account.accounted(mode, operator.now_s)
            if amount.cpu_millicores < 0 or amount.memory_bytes < 0:
                raise InvariantError("I4", f"{account.node_name}: {mode.value} is {amount}")


def check_settled(cluster: SimulatedCluster, operator: SimulatedOperator) -> None:
    """Check that every accounting mode gives the true load once all events and reports have arrived (I7)."""
    check_sums(operator)
    ledger = operator.ledger
    for account in ledger.accounts():
        machine = cluster.machines[account.node_name]
        truth = total([size for _, size in machine.running.values()])
        for mode in AccountingMode:
            if account.accounted(mode, operator.now_s) != truth:
                raise InvariantError(
                    "I7", f"{machine.name} runs {truth}; {mode.value} is {account.accounted(mode, operator.now_s)}"
                )
        if account.optimistic.creates_in_progress or (
            account.reconciliation.tombstones and not account.reconciliation.reported_only
        ):
            raise InvariantError("I7", f"{machine.name}: something is left: {account}")
        for attempt_id, tombstone in account.reconciliation.tombstones.items():
            if attempt_id not in account.reconciliation.reported_only or tombstone.listed < ZOMBIE_AT:
                raise InvariantError("I7", f"{machine.name}: the end of {attempt_id} is still remembered")
    if ledger._assumed or any(name in operator.knowledge.nodes for name in ledger._without_node):
        raise InvariantError("I7", "capacity is held that belongs to no Pod")
    live = {uid for uid, pod in cluster.by_uid.items() if not pod.terminal}
    if set(ledger._pods) != live or any(allocation.pod_uid is None for allocation in ledger._attempts.values()):
        raise InvariantError("I7", f"the ledger knows {set(ledger._pods)}, there are {live}")


def ledger_state(ledger: Ledger) -> Any:
    """Return every field of a ledger as plain values that can be compared later."""
    return {
        "accounts": {account.node_uid: _plain(account) for account in ledger.accounts()},
        "node_uids": dict(ledger._node_uids),
        "without_node": {
            name: {key: _plain(h) for key, h in held.items()} for name, held in ledger._without_node.items()
        },
        "attempts": {key: id(allocation) for key, allocation in ledger._attempts.items()},
        "pods": {key: id(allocation) for key, allocation in ledger._pods.items()},
        "assumed": set(ledger._assumed),
        "passed": ledger._pods_version,
    }


def _plain(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _plain(item) for key, item in value.items()}
    if isinstance(value, set | list):
        return value.copy()
    if hasattr(value, "__dataclass_fields__") and not isinstance(value, Resources):
        return {field.name: _plain(getattr(value, field.name)) for field in fields(value)}
    return value
