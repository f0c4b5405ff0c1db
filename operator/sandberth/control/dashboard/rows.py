"""Computes one dashboard row per node, without I/O or a clock."""

from collections.abc import Container
from typing import NamedTuple

from sandberth.control.nodes.capacities import fresh_reason, schedulable_reason
from sandberth.core.accounting.account import Account
from sandberth.core.placement.fleet import Fleet, Node


class Row(NamedTuple):
    """One node. CPU in millicores, memory in bytes; None if not reported.

    `confirmed` (in the last report), `unconfirmed` (created since) and `in_progress` (being created) add up to the
    reconciled sum. `reported` is the last report's allocated CPU, which the metrics mode uses. Unlike `confirmed`, it
    includes sandboxes that have ended since.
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
    zombies: int
    report_age_seconds: int | None
    fresh: str
    schedulable: str
    warm: int  # The number of warm Pods on the node that no Sandbox has claimed.
    # The CPU of the node's warm Pods. It is already included in the total CPU that the node's Pods occupy.
    warm_cpu: int


FIELDS = Row._fields
_MAX_NUMBER = 2**63 - 1  # The dashboard clamps numbers to 64 bits, which a faulty report may exceed.
# Four CPU totals of a node: Pods listed in the node's load report, Pods not listed there yet, Pods being created, and
# the total that the report itself states.
_Sums = tuple[int, int, int, int | None]


class Rows:
    """Builds the dashboard's row for each node. Recomputes a node's CPU totals only if the node has changed."""

    def __init__(self) -> None:
        # Caches each node's CPU totals by Node UID, together with the inputs whose change makes them outdated.
        self._known: dict[str, tuple[object, _Sums]] = {}

    def build(
        self, fleet: Fleet, *, overcommit_percent: int, now_s: float, pool_uids: Container[str] = ()
    ) -> list[Row]:
        known = self._known
        self._known = {}
        rows = [
            _row(node, self._refresh_sums(node, known), overcommit_percent, now_s, pool_uids)
            for node in tuple(fleet.nodes.values())
        ]
        rows.sort()
        return rows

    def _refresh_sums(self, node: Node, known: dict[str, tuple[object, _Sums]]) -> _Sums:
        account = node.account
        # A node's cached CPU totals stay valid until its report or one of these counters changes.
        counts = (account.changes, len(account.allocations), account.in_progress, account.reported_only_cpu)
        version = (account, account.report, counts)
        last = known.get(node.facts.uid)
        if last is None or last[0] != version:
            last = (version, _sums(account))
        self._known[node.facts.uid] = last
        return last[1]


def _sums(account: Account) -> _Sums:
    unconfirmed = account.unconfirmed_size().cpu_millicores
    confirmed = account.reconciled.cpu_millicores - unconfirmed - account.optimistic.in_progress_cpu
    reported = None if account.report is None else account.report.allocated.cpu_millicores
    return confirmed, unconfirmed, account.optimistic.in_progress_cpu, reported


def _row(node: Node, sums: _Sums, overcommit_percent: int, now_s: float, pool_uids: Container[str]) -> Row:
    account = node.account
    allocatable = node.facts.allocatable
    age = account.report_age_seconds(now_s)
    used = None if account.report is None else account.report.used
    cells = (
        node.facts.name,
        allocatable.cpu_millicores,
        node.overcommit_percent(overcommit_percent),
        *sums,
        account.last_report.used_cpu,
        allocatable.memory_bytes,
        max(account.held_memory, account.requested.memory),
        None if used is None else used.memory_bytes,
        account.sandboxes + sum(attempt_id.rpartition(".")[0] not in pool_uids for attempt_id in account.reported_only),
        account.starting,
        account.zombies,
        None if age is None else max(0, int(age)),
        fresh_reason(account, now_s)[1].value,
        schedulable_reason(node, overcommit_percent, now_s)[1].value,
        account.warm,
        account.score.warm_cpu,
    )
    return Row._make(min(cell, _MAX_NUMBER) if isinstance(cell, int) else cell for cell in cells)
