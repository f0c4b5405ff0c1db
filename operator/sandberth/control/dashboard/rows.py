"""One row a node, as the page draws it. Pure: plain numbers from the fleet, and a clock that comes in as a number."""

from typing import NamedTuple

from sandberth.control.nodes.capacities import fresh_reason, schedulable_reason
from sandberth.core.account import Account
from sandberth.core.fleet import Fleet, Node
from sandberth.core.report import Report


class Row(NamedTuple):
    """One node. CPU in millicores, memory in bytes; None where no report says.

    `confirmed`, `unconfirmed` and `in_progress` add up to the reconciled sum: what the last report covers, what was
    created since, and what is being created. `reported` is what the last report itself says is allocated: it differs
    from `confirmed` by what has ended since, and is all that the metrics view sees.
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
    sandboxes: int
    starting: int
    zombies: int
    report_age_seconds: int | None
    fresh: str
    schedulable: str


FIELDS = Row._fields
_LARGEST = 2**63 - 1  # JSON is written with no larger number; a node that lies may claim any
_Sums = tuple[int, int, int, int | None]  # confirmed, unconfirmed, in progress, reported


class Rows:
    """Makes the rows of a fleet; what a node holds is added up anew only where it has changed since the last time."""

    def __init__(self) -> None:
        self._known: dict[str, tuple[bytes, Report | None, _Sums]] = {}  # Node UID -> (block, report) and the sums

    def of(self, fleet: Fleet, *, overcommit_percent: int, now_s: float) -> list[Row]:
        """Return a row for each node, by name."""
        known, self._known = self._known, {}
        rows = [_row(node, self._sums(node, known), overcommit_percent, now_s) for node in tuple(fleet.nodes.values())]
        rows.sort()
        return rows

    def _sums(self, node: Node, known: dict[str, tuple[bytes, Report | None, _Sums]]) -> _Sums:
        # The block is made anew by every change of the account, and the report decides what is confirmed.
        account = node.account
        last = known.get(node.facts.uid)
        if last is None or last[0] is not account.block or last[1] is not account.report:
            last = (account.block, account.report, _sums(account))
        self._known[node.facts.uid] = last
        return last[2]


def _sums(account: Account) -> _Sums:
    unconfirmed = account.unconfirmed_size().cpu_millicores
    confirmed = account.reconciled.cpu_millicores - unconfirmed - account.in_progress_cpu
    reported = None if account.report is None else account.report.allocated.cpu_millicores
    return confirmed, unconfirmed, account.in_progress_cpu, reported


def _row(node: Node, sums: _Sums, overcommit_percent: int, now_s: float) -> Row:
    account, allocatable = node.account, node.facts.allocatable
    age = account.report_age_seconds(now_s)
    cells = (
        node.facts.name,
        allocatable.cpu_millicores,
        node.overcommit_percent(overcommit_percent),
        *sums,
        account.reported_used_cpu,
        allocatable.memory_bytes,
        max(account.held_memory, account.requested_memory),
        account.sandboxes + len(account.reported_only),
        account.starting,
        account.zombies,
        None if age is None else max(0, int(age)),
        fresh_reason(account, now_s)[1].value,
        schedulable_reason(node, overcommit_percent, now_s)[1].value,
    )
    return Row._make(min(cell, _LARGEST) if isinstance(cell, int) else cell for cell in cells)
