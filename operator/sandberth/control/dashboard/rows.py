"""Computes one dashboard row per node, without I/O or a clock."""

from collections.abc import Container
from typing import NamedTuple

from sandberth.control.nodes.conditions import fresh_reason, schedulability_of
from sandberth.core.accounting.account import Account
from sandberth.core.accounting.allocation import Allocation, AllocationState
from sandberth.core.accounting.reconciliation import unconfirmed_among
from sandberth.core.placement.fleet import Fleet, Node
from sandberth.kube.names import SchedulableReason


class Row(NamedTuple):
    """One node. CPU in millicores, memory in bytes; None if not reported.

    `confirmed` (in the last report), `unconfirmed` (created since) and `in_progress` (being created) add up to the
    reconciled sum. `reported` is the last report's allocated CPU, which the metrics mode uses. Unlike `confirmed`, it
    includes sandboxes that have ended since.

    `sandboxes`, `starting`, `warm` and `memory_held` count only Pods that are known to exist, as kubectl does. While
    the API server is down, a Sandbox that waits for quota gets no answer to its create, and would count as placed too.
    """

    name: str
    cpu: int
    overcommit_percent: int
    confirmed: int
    unconfirmed: int
    in_progress: int
    reported: int | None
    used: int | None
    memory: int
    memory_held: int
    memory_used: int | None
    sandboxes: int
    starting: int
    creating: int  # The number of Pods that have a reservation here, but are not known to exist.
    zombies: int
    report_age_seconds: int | None
    fresh: str
    schedulable: str
    warm: int  # The number of warm Pods on the node that no Sandbox has claimed.
    # The CPU of the node's warm Pods. It is already included in the total CPU that the node's Pods occupy.
    warm_cpu: int
    dedicated: bool  # It works, for Sandboxes that tolerate its taints.
    for_system: bool
    message: str  # That of its condition Schedulable, unless it may quote a Sandbox or blames the reporter.


FIELDS = Row._fields
_MAX_NUMBER = 2**63 - 1  # The dashboard clamps numbers to 64 bits, which a faulty report may exceed.


class _CpuTotals(NamedTuple):
    """The fields of a `Row` that are costly to compute."""

    confirmed: int
    unconfirmed: int
    in_progress: int
    reported: int | None


class _CachedTotals(NamedTuple):
    inputs: object  # The totals are outdated once these differ.
    totals: _CpuTotals


class Rows:
    """Builds the dashboard's row for each node. Recomputes a node's CPU totals only if the node has changed."""

    def __init__(self) -> None:
        self._cache: dict[str, _CachedTotals] = {}  # By the Node's UID.

    def build(
        self, fleet: Fleet, *, overcommit_percent: int, now_s: float, pool_uids: Container[str] = ()
    ) -> list[Row]:
        # Filling a new cache drops the nodes that are gone.
        old_cache = self._cache
        self._cache = {}
        rows = []
        for node in tuple(fleet.nodes.values()):
            cached = _current_totals(node.account, old_cache.get(node.facts.uid))
            self._cache[node.facts.uid] = cached
            row = _row(node, cached.totals, overcommit_percent, now_s, pool_uids)
            rows.append(_clamped(row))
        return sorted(rows)


def _current_totals(account: Account, cached: _CachedTotals | None) -> _CachedTotals:
    # `changes` counts only what may free room, so the other counters are needed to notice new Pods and reservations.
    counters = (
        account.changes,
        len(account.allocations),
        account.optimistic.creates_in_progress,
        account.reconciliation.reported_only_size.cpu_millicores,
    )
    inputs = (account, account.report, counters)
    if cached is not None and cached.inputs == inputs:
        return cached
    return _CachedTotals(inputs, _cpu_totals(account))


def _cpu_totals(account: Account) -> _CpuTotals:
    unconfirmed = unconfirmed_among(account.allocations.values(), account.report).size.cpu_millicores
    in_progress = account.optimistic.in_progress.cpu_millicores
    confirmed = account.reconciled.cpu_millicores - unconfirmed - in_progress
    reported = None if account.report is None else account.report.allocated.cpu_millicores
    return _CpuTotals(confirmed, unconfirmed, in_progress, reported)


def _row(node: Node, totals: _CpuTotals, overcommit_percent: int, now_s: float, pool_uids: Container[str]) -> Row:
    account = node.account
    allocatable = node.facts.allocatable
    age = account.report_age_seconds(now_s)
    used = None if account.report is None else account.report.used
    _, fresh = fresh_reason(account, now_s)
    schedulability = schedulability_of(node, overcommit_percent, now_s)
    # Only the list of problems knows whether a report is stale because of the reporter or of an outage.
    hides_message = node.health.is_failing or schedulability.reason is SchedulableReason.STALE
    reservations = _reservations_without_pod(account)
    reserved_warm = [each for each in reservations if each.warm]
    reserved_sandboxes = len(reservations) - len(reserved_warm)
    return Row(
        name=node.facts.name,
        cpu=allocatable.cpu_millicores,
        overcommit_percent=node.overcommit_percent(overcommit_percent),
        confirmed=totals.confirmed,
        unconfirmed=totals.unconfirmed,
        in_progress=totals.in_progress,
        reported=totals.reported,
        used=account.last_report.used_cpu,
        memory=allocatable.memory_bytes,
        memory_held=_memory_without(reservations, account),
        memory_used=None if used is None else used.memory_bytes,
        sandboxes=account.sandboxes - reserved_sandboxes + _reported_only_sandboxes(account, pool_uids),
        starting=account.starting - reserved_sandboxes,
        creating=len(reservations),
        zombies=account.reconciliation.zombies,
        report_age_seconds=None if age is None else max(0, int(age)),
        fresh=fresh.value,
        schedulable=schedulability.reason.value,
        warm=account.warm - len(reserved_warm),
        warm_cpu=account.score.warm_cpu - sum(each.nominal.cpu_millicores for each in reserved_warm),
        dedicated=schedulability.needs_only_toleration,
        for_system=node.facts.is_for_system_pods,
        message="" if hides_message else schedulability.message,
    )


def _reservations_without_pod(account: Account) -> list[Allocation]:
    if not account.optimistic.creates_in_progress:
        return []
    allocations = account.allocations.values()
    return [each for each in allocations if each.attempt_id is not None and each.state is AllocationState.RESERVED]


def _memory_without(reservations: list[Allocation], account: Account) -> int:
    size = sum(each.nominal.memory_bytes for each in reservations)
    request = sum(each.requests.memory_bytes for each in reservations)
    return account.reserved_memory(added_size=-size, added_request=-request)


def _reported_only_sandboxes(account: Account, pool_uids: Container[str]) -> int:
    """Count the sandboxes that only the node's report lists, without the warm Pods of pools."""
    count = 0
    for attempt_id in account.reconciliation.reported_only:
        # An attempt's ID begins with the UID of its Sandbox or pool, and a dot.
        owner_uid, _, _ = attempt_id.rpartition(".")
        if owner_uid not in pool_uids:
            count += 1
    return count


def _clamped(row: Row) -> Row:
    return Row._make([min(cell, _MAX_NUMBER) if isinstance(cell, int) else cell for cell in row])
