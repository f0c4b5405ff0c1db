"""The ledger: allocations of all nodes, with each attempt counted once by ID.

Only evidence changes it, never time:

- A reservation holds capacity until its create has a definite response. This applies even if a Pod of the attempt
  has already ended, because a repeated create can make a second one.
- A bound Pod holds capacity until it is gone or terminal, whatever reports say.
- An ID that only the last complete report lists holds capacity, unless its Pod was seen to end (a tombstone).

The response to a delete frees nothing. It changes only the optimistic sum, as in the article. Maps are keyed by UID;
node names only serve to find a Pod's Node.

Source: E2B's optimistic accounting (e2b-dev/infra #2201), extended to a set of IDs.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from sandberth.core.account import LISTINGS_THAT_MAKE_A_ZOMBIE, Account, Allocation
from sandberth.core.errors import LedgerError
from sandberth.core.report import Report
from sandberth.core.resources import ZERO, Requests, Resources
from sandberth.core.usage import UsageFraction

ABSENCES_THAT_END_A_TOMBSTONE = 2
MOST_OVERCOMMITMENT = 100  # reports that allocate more than this factor are ignored when learning usage
RESERVATION = "reservation of "  # key prefix of an `Allocation.beside`


@dataclass(frozen=True, slots=True)
class PodAllocation:
    """A Pod that is bound to a node and not terminal; `attempt_id` is None for Pods that are not ours."""

    pod_uid: str
    attempt_id: str | None
    node_name: str
    nominal: Resources
    requests: Requests
    starting: bool = False


class Ledger:
    """The allocations of all nodes. Every operation is idempotent: the same evidence twice counts once."""

    def __init__(self) -> None:
        self._accounts: dict[str, Account] = {}  # Node UID -> account
        self._node_uids: dict[str, str] = {}  # Node name -> UID of the current Node
        self._without_node: dict[str, dict[str, Allocation]] = {}  # name of an unknown node -> allocations by key
        self._attempts: dict[str, Allocation] = {}
        self._pods: dict[str, Allocation] = {}  # Pod UID -> allocation
        self._unseen: dict[str, Allocation] = {}  # allocation key -> created, but not yet shown by the Pod cache
        self._pods_version = 0
        self._usage = UsageFraction()

    # --- reading ---

    def account(self, node_uid: str) -> Account:
        """Return the account of a Node. Raises KeyError for a Node that is not known."""
        return self._accounts[node_uid]

    def accounts(self) -> Iterator[Account]:
        """Return the accounts of all known Nodes."""
        return iter(self._accounts.values())

    def attempt(self, attempt_id: str) -> Allocation | None:
        """Return the allocation of an attempt, or None."""
        return self._attempts.get(attempt_id)

    @property
    def usage_fraction(self) -> float:
        """Return the share of its size that a sandbox uses on average, in [0, 1], as the reports have shown it."""
        return self._usage.value

    # --- nodes ---

    def node_appeared(self, node_uid: str, node_name: str) -> Account:
        """Open the account of a Node and give it the allocations that name it; a Node of the same name is replaced."""
        account = self._accounts.get(node_uid)
        if account is not None:
            return account
        if (previous := self._node_uids.get(node_name)) is not None:
            self.node_vanished(previous)
        account = self._accounts[node_uid] = Account(node_uid, node_name)
        self._node_uids[node_name] = node_uid
        for allocation in self._without_node.pop(node_name, {}).values():
            account.add(allocation)
        return account

    def node_vanished(self, node_uid: str) -> None:
        """Close the account of a Node. Its Pods stay known: a Node that returns under the name gets them back."""
        account = self._accounts.pop(node_uid, None)
        if account is None:
            return
        if self._node_uids.get(account.node_name) == node_uid:
            del self._node_uids[account.node_name]
        if account.allocations:
            self._without_node.setdefault(account.node_name, {}).update(account.allocations)

    # --- attempts ---

    def reserve(self, attempt_id: str, node_uid: str, nominal: Resources, requests: Requests) -> None:
        """Count a sandbox as in progress before its create is sent: the article's StartPlacing.

        Raises LedgerError if the attempt has an allocation on another node.
        """
        account = self._accounts[node_uid]
        existing = self._attempts.get(attempt_id)
        if existing is not None:
            if existing.node_name == account.node_name:
                return
            raise LedgerError(f"attempt {attempt_id} holds capacity on {existing.node_name} already")
        tombstone = account.tombstones.get(attempt_id)
        ended_pod_uid = None if tombstone is None else tombstone.pod_uid
        self._reserve(attempt_id, account.node_name, nominal, requests, ended_pod_uid)

    def release(self, attempt_id: str) -> None:
        """Release a reservation after a definite rejection. An attempt with a known Pod keeps its allocation.

        If the last report lists the ID, that entry counts again, unless its Pod was seen to end.
        """
        allocation = self._attempts.get(attempt_id)
        if allocation is None:
            return
        if allocation.pod_uid is not None:
            self._close(allocation, ours=False)
            return
        self._drop(allocation)
        account = self._account_of(allocation)
        if allocation.ended_pod_uid is not None and not allocation.ended_elsewhere:
            self._add_tombstone(attempt_id, allocation.node_name, allocation.ended_pod_uid)
        elif account is not None and attempt_id in account.listed:
            account.set_reported_only({**account.reported_only, attempt_id: account.listed[attempt_id]})

    def create_answered(self, pod: PodAllocation, resource_version: int) -> None:
        """Turn a reservation into the Pod's allocation, after the create succeeded or the Pod was found by name.

        If the Pod has already ended, the reservation is released.
        """
        if not pod.attempt_id:
            return
        former = self._attempts.get(pod.attempt_id)
        if pod.pod_uid not in self._pods and self._has_ended(pod, former, resource_version):
            if former is not None and former.pod_uid is None:
                self._end(former)
                self._add_tombstone(pod.attempt_id, pod.node_name, pod.pod_uid)
            elif former is not None:
                self._close(former, ours=False)
            return
        if former is not None and former.pod_uid not in {None, pod.pod_uid}:
            self._end(former)  # both have the same name, so the earlier Pod must be gone
        allocation = self._hold(pod, answered=False)
        if not allocation.pod_seen:
            self._resize(allocation, pod)
            allocation.created_version = max(allocation.created_version, resource_version)
            self._unseen[allocation.key] = allocation
        self._close(allocation, ours=True)

    def delete_answered(self, attempt_id: str) -> None:
        """Remove an attempt from the optimistic sum after its delete was accepted. Its allocation remains."""
        allocation = self._attempts.get(attempt_id)
        if allocation is not None:
            self._remove_optimistically(allocation)

    # --- Pods ---

    def pod_observed(self, pod: PodAllocation) -> None:
        """The Pod cache shows a bound Pod that is not terminal."""
        allocation = self._hold(pod, answered=True)
        allocation.pod_seen = True
        self._unseen.pop(allocation.key, None)
        self._resize(allocation, pod)
        account = self._account_of(allocation)
        if account is not None:
            account.set_starting(allocation, starting=pod.starting)
        else:
            allocation.starting = pod.starting

    def pod_ended(self, pod_uid: str, attempt_id: str | None, node_name: str) -> None:
        """Free the capacity of a deleted or terminal Pod. An older report cannot revive it.

        An open create keeps its reservation until the response. If the Pod ended on another node before its binding was
        seen, that node gets the tombstone.
        """
        allocation = self._pods.get(pod_uid)
        if (
            allocation is not None
            and attempt_id == allocation.attempt_id
            and node_name not in {"", allocation.node_name}
        ):
            self._move(allocation, node_name)
        if allocation is not None and allocation.reservation is not None:
            self._reopen(allocation, allocation.reservation)
        elif allocation is not None:
            self._end(allocation)
        elif attempt_id and attempt_id not in self._attempts:
            self._add_tombstone(attempt_id, node_name, pod_uid)

    def set_warm(self, attempt_id: str, *, warm: bool) -> None:
        """Mark an attempt as an unclaimed Pod of a pool, or end that once a Sandbox has chosen it."""
        allocation = self._attempts.get(attempt_id)
        if allocation is None or allocation.warm == warm:
            return
        if (account := self._account_of(allocation)) is not None:
            account.set_warm(allocation, warm=warm)
        else:
            allocation.warm = warm

    def pod_claimed(self, pod: PodAllocation) -> None:
        """Give a pool's Pod the attempt ID of its Sandbox. No sum changes, and older reports do not count it twice."""
        former = self._pods.get(pod.pod_uid)
        if former is None or former.attempt_id == pod.attempt_id:
            return
        self.pod_ended(pod.pod_uid, former.attempt_id, former.node_name)
        self.pod_observed(pod)
        claimed = self._pods[pod.pod_uid]
        if claimed.counts_optimistically and (account := self._account_of(claimed)) is not None:
            account.optimistic_add(claimed.nominal)

    def pods_passed(self, resource_version: int) -> None:
        """Note that the Pod cache has reached `resource_version`. Older Pods that it never showed have ended."""
        self._pods_version = max(self._pods_version, resource_version)
        for allocation in [h for h in self._unseen.values() if h.created_version <= self._pods_version]:
            self._end(allocation)

    # --- reports ---

    def accept_report(self, report: Report, now_s: float) -> bool:
        """Apply a report; return False if it is of another Node or a past history, or not newer than the last."""
        account = self._accounts.get(report.node_uid)
        if account is None or report.history in account.retired_histories:
            return False
        last = account.report
        if last is not None:
            if last.history != report.history:
                account.retired_histories.add(last.history)
            elif report.version <= last.version:
                return False
        account.take_report(report, now_s)
        if report.complete:
            self._apply_listing(account, report)
        account.set_accounted_at_report(_accounted_at(report, account))
        if report.allocated.cpu_millicores <= MOST_OVERCOMMITMENT * account.allocatable.cpu_millicores:
            self._usage.learn(report)
        return True

    def rebuild_optimistic_sums(self) -> None:
        """Derive the adds and removes since each report from the Pods, in a process that did not send them itself."""
        for account in self._accounts.values():
            report = account.report
            if report is None:
                continue
            if report.complete:
                counted = sum(
                    (each.nominal for each in account.allocations.values() if each.counts_optimistically), ZERO
                )
                delta = counted - sum(report.sandboxes.values(), ZERO)
            else:
                delta = account.held - Resources(account.in_progress_cpu, account.in_progress_memory) - report.allocated
            account.optimistic_add(delta - Resources(account.delta_cpu, account.delta_memory))
            account.set_accounted_at_report(_accounted_at(report, account))

    def _apply_listing(self, account: Account, report: Report) -> None:
        reported_only: dict[str, Resources] = {}
        alone: dict[str, int] = {}
        for attempt_id, size in report.sandboxes.items():
            tombstone = account.tombstones.get(attempt_id)
            if tombstone is not None:
                tombstone.listed += 1
                tombstone.absent = 0
                if tombstone.listed >= LISTINGS_THAT_MAKE_A_ZOMBIE:
                    reported_only[attempt_id] = size
            elif attempt_id not in self._attempts:
                reported_only[attempt_id] = size
                alone[attempt_id] = account.listed_alone.get(attempt_id, 0) + 1
        for attempt_id in list(account.tombstones):
            if attempt_id not in report.sandboxes:
                tombstone = account.tombstones[attempt_id]
                tombstone.absent += 1
                if tombstone.absent >= ABSENCES_THAT_END_A_TOMBSTONE:
                    del account.tombstones[attempt_id]
        account.listed, account.listed_alone = report.sandboxes, alone
        account.set_reported_only(reported_only)

    # --- internals ---

    def _account_of(self, allocation: Allocation) -> Account | None:
        node_uid = self._node_uids.get(allocation.node_name)
        return None if node_uid is None else self._accounts[node_uid]

    def _has_ended(self, pod: PodAllocation, former: Allocation | None, resource_version: int) -> bool:
        """Return whether a Pod that is not in the cache has already ended."""
        if resource_version <= self._pods_version or (former is not None and former.ended_pod_uid == pod.pod_uid):
            return True
        node_uid = self._node_uids.get(pod.node_name)
        tombstone = None if node_uid is None else self._accounts[node_uid].tombstones.get(pod.attempt_id or "")
        return tombstone is not None and tombstone.pod_uid == pod.pod_uid

    def _hold(self, pod: PodAllocation, *, answered: bool) -> Allocation:
        """Return this Pod's allocation, moved to the Pod's node if necessary.

        A create's response does not move a cached Pod, which may have been bound elsewhere since. Labels can be copied,
        so two live Pods may have one attempt ID. Both count, the second by its UID.
        """
        allocation = self._pods.get(pod.pod_uid)
        attempt_id = pod.attempt_id or None
        if allocation is None and attempt_id is not None:
            allocation = self._attempts.get(attempt_id)
            if allocation is not None and allocation.pod_uid is not None:
                allocation, attempt_id = None, None
        if allocation is None:
            allocation = Allocation(
                attempt_id or pod.pod_uid,
                attempt_id,
                pod.node_name,
                pod.nominal,
                pod.requests,
                starting=pod.starting,
                answered=answered,
            )
            if attempt_id is not None:
                self._attempts[attempt_id] = allocation
            self._attach(allocation)
        elif allocation.node_name != pod.node_name and (answered or not allocation.pod_seen):
            self._move(allocation, pod.node_name)
            self._keep_reservation(allocation)
        if allocation.pod_uid is None:
            allocation.pod_uid = pod.pod_uid
            self._pods[pod.pod_uid] = allocation
        return allocation

    def _resize(self, allocation: Allocation, pod: PodAllocation) -> None:
        account = self._account_of(allocation)
        if account is not None:
            account.resize(allocation, pod.nominal, pod.requests)
        else:
            allocation.nominal, allocation.requests = pod.nominal, pod.requests

    def _move(self, allocation: Allocation, node_name: str) -> None:
        """Move an allocation to another node, with its part of the optimistic sum."""
        if (account := self._account_of(allocation)) is not None and allocation.counts_optimistically:
            account.optimistic_remove(allocation.nominal)
        self._detach(allocation)
        allocation.node_name = node_name
        self._attach(allocation)
        if (account := self._account_of(allocation)) is not None and allocation.counts_optimistically:
            account.optimistic_add(allocation.nominal)

    def _attach(self, allocation: Allocation) -> None:
        account = self._account_of(allocation)
        if account is None:
            self._without_node.setdefault(allocation.node_name, {})[allocation.key] = allocation
            return
        if allocation.attempt_id is not None:
            account.remove_tombstone(allocation.attempt_id)
        account.add(allocation)

    def _detach(self, allocation: Allocation) -> None:
        account = self._account_of(allocation)
        if account is not None:
            account.remove(allocation)
            return
        without_node = self._without_node[allocation.node_name]
        del without_node[allocation.key]
        if not without_node:
            del self._without_node[allocation.node_name]

    def _remove_optimistically(self, allocation: Allocation) -> None:
        account = self._account_of(allocation)
        if account is not None and allocation.counts_optimistically:
            account.optimistic_remove(allocation.nominal)
        allocation.optimistically_removed = True

    def _end(self, allocation: Allocation) -> None:
        self._remove_optimistically(allocation)
        self._drop(allocation)
        if allocation.attempt_id is not None and not (allocation.pod_uid is None and allocation.ended_elsewhere):
            self._add_tombstone(
                allocation.attempt_id, allocation.node_name, allocation.pod_uid or allocation.ended_pod_uid
            )

    def _close(self, allocation: Allocation, *, ours: bool) -> None:
        """End the reservation of an answered create. The Pod is added optimistically if we created it."""
        allocation.reservation = None
        self._drop_beside(allocation)
        if allocation.answered:
            return
        allocation.answered = True
        account = self._account_of(allocation)
        if account is not None:
            account.settle(allocation)
            if not ours and allocation.counts_optimistically:
                account.optimistic_remove(allocation.nominal)

    def _keep_reservation(self, allocation: Allocation) -> None:
        """Keep an open create's reservation on its target node while the attempt's Pod is on another."""
        if allocation.reservation is None or allocation.beside is not None:
            return
        node_name, nominal, requests = allocation.reservation
        key = RESERVATION + allocation.key
        allocation.beside = Allocation(key, None, node_name, nominal, requests, starting=True, answered=False)
        self._attach(allocation.beside)

    def _drop_beside(self, allocation: Allocation) -> None:
        if allocation.beside is not None:
            self._detach(allocation.beside)
            allocation.beside = None

    def _reopen(self, allocation: Allocation, reservation: tuple[str, Resources, Requests]) -> None:
        """Remove the Pod from an attempt whose create is open, and restore the original reservation."""
        self._drop(allocation)
        node_name, nominal, requests = reservation
        self._reserve(allocation.key, node_name, nominal, requests, allocation.pod_uid)
        if allocation.node_name != node_name:
            self._attempts[allocation.key].ended_elsewhere = True
            self._add_tombstone(allocation.key, allocation.node_name, allocation.pod_uid)

    def _reserve(
        self, attempt_id: str, node_name: str, nominal: Resources, requests: Requests, ended_pod_uid: str | None
    ) -> None:
        allocation = self._attempts[attempt_id] = Allocation(
            attempt_id,
            attempt_id,
            node_name,
            nominal,
            requests,
            starting=True,
            answered=False,
            reservation=(node_name, nominal, requests),
            ended_pod_uid=ended_pod_uid,
        )
        self._attach(allocation)

    def _add_tombstone(self, attempt_id: str, node_name: str, pod_uid: str | None) -> None:
        node_uid = self._node_uids.get(node_name)
        if node_uid is not None:
            self._accounts[node_uid].add_tombstone(attempt_id, pod_uid)

    def _drop(self, allocation: Allocation) -> None:
        self._detach(allocation)
        self._drop_beside(allocation)
        if allocation.attempt_id is not None:
            self._attempts.pop(allocation.attempt_id, None)
        self._unseen.pop(allocation.key, None)
        if allocation.pod_uid is not None:
            self._pods.pop(allocation.pod_uid, None)

    def verify(self) -> None:
        """Check every running sum against its allocations. Raises LedgerError at the first that differs."""
        for account in self._accounts.values():
            fresh = Account(account.node_uid, account.node_name)
            for allocation in account.allocations.values():
                fresh.add(allocation)
            for name in (
                "held",
                "sandboxes",
                "warm",
                "warm_cpu",
                "starting",
                "in_progress",
                "in_progress_cpu",
                "in_progress_memory",
                "requested_cpu",
                "requested_memory",
                "requested_ephemeral_storage",
                "host_ports",
            ):
                running, expected = getattr(account, name), getattr(fresh, name)
                if running != expected:
                    raise LedgerError(f"{account.node_name}: {name} is {running}, its allocations say {expected}")
            if +account.requested_extended != +fresh.requested_extended:
                raise LedgerError(f"{account.node_name}: extended resources differ from the allocations")
            reported = sum((size for size in account.reported_only.values()), ZERO)
            if reported != account.reconciled - account.held:
                raise LedgerError(f"{account.node_name}: the sum of reported-only sandboxes is wrong")
            if account.block != account.packed():
                raise LedgerError(f"{account.node_name}: the figures for decisions are {account.figures}, out of date")


def _accounted_at(report: Report, account: Account) -> int:
    """Return the reconciled CPU in millicores at the time of the report that was just applied.

    Sandboxes start and end between the snapshot and its arrival, so only the listed ones count. For an incomplete
    report, the sum at its arrival is used.
    """
    if not report.complete:
        return account.reconciled.cpu_millicores
    ours = sum(item.nominal.cpu_millicores for item in account.allocations.values() if item.attempt_id is not None)
    return account.held_cpu - ours + sum(size.cpu_millicores for size in report.sandboxes.values())
