"""Reconciliation by ID counts each Sandbox once, in whatever order responses and reports arrive.

Optimistic accounting has to guess whether a report's total includes a new Sandbox. But a report also lists attempt IDs,
so with the flag `sandbox-placement-id-reconciliation` the load is the union of the ledger's Sandboxes and the report's:

    event                            call                the Sandbox is then   it counts
    its node is chosen               attempt_allocated   in the ledger         once
    its Pod is created                                   unconfirmed           once
    an older report arrives          compare             unconfirmed still     once, where a total would lose it
    a report lists it                compare             confirmed             once, even before the create's response
    its Pod ends                     add_tombstone       a tombstone           no longer, even if it was never listed
    an older report still lists it   compare             a tombstone still     no longer
    two reports omit it              compare             forgotten

One that a report lists without an allocation or a tombstone is "reported only", and counts too. So does a zombie, which
three reports have listed although its Pod is gone.
"""

from collections import OrderedDict
from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from sandberth.core.accounting.allocation import Allocation
from sandberth.core.nodes.report import Report
from sandberth.core.resources import ZERO, Resources

MAX_TOMBSTONES = 4096
TOMBSTONE_EXPIRES_AFTER_REPORTS = 2
ZOMBIE_AFTER_REPORTS = 3


@dataclass(slots=True)
class Tombstone:
    """Remembers that an attempt's Pod ended, and how many reports have listed or omitted the attempt since."""

    pod_uid: str | None
    listed: int = 0
    absent: int = 0


class Unconfirmed(NamedTuple):
    pods: int
    size: Resources


def unconfirmed_among(allocations: Iterable[Allocation], report: Report | None) -> Unconfirmed:
    """Add up the Pods of Sandboxes and pools that a node's last report does not list yet, for display."""
    listed = {} if report is None else report.sandboxes
    pods = 0
    cpu = 0
    memory = 0
    for each in allocations:
        if each.attempt_id is None or each.attempt_id in listed or each.create_is_unanswered:
            continue
        pods += 1
        cpu += each.nominal.cpu_millicores
        memory += each.nominal.memory_bytes
    return Unconfirmed(pods, Resources(cpu, memory))


@dataclass(slots=True)
class Reconciliation:
    """Holds the differences between one node's reports and the ledger, by attempt ID."""

    tombstones: OrderedDict[str, Tombstone] = field(default_factory=OrderedDict)
    reported_only: dict[str, Resources] = field(default_factory=dict)
    reported_only_size: Resources = ZERO
    _listed: Mapping[str, Resources] = field(default_factory=dict)  # By the last complete report.
    _reports_without_pod: dict[str, int] = field(default_factory=dict)  # In a row.

    def load(self, held: Resources) -> Resources:
        """Return the node's load. `held` is the size of its allocations, whether they are confirmed or not."""
        return held + self.reported_only_size if self.reported_only else held

    def compare(self, listed: Mapping[str, Resources], allocated: Container[str]) -> None:
        """Compare the sandboxes of a complete report with the attempts that have an allocation on any node."""
        reported_only: dict[str, Resources] = {}
        reports_without_pod: dict[str, int] = {}
        for attempt_id, size in listed.items():
            tombstone = self.tombstones.get(attempt_id)
            if tombstone is not None:
                tombstone.listed += 1
                tombstone.absent = 0
                if tombstone.listed >= ZOMBIE_AFTER_REPORTS:
                    reported_only[attempt_id] = size
            elif attempt_id not in allocated:
                reported_only[attempt_id] = size
                reports_without_pod[attempt_id] = self._reports_without_pod.get(attempt_id, 0) + 1
        self._listed = listed
        self._reports_without_pod = reports_without_pod
        self.reported_only = reported_only
        self.reported_only_size = sum(reported_only.values(), ZERO)
        self._expire_tombstones()

    def expire_report(self) -> None:
        """Stop counting the sandboxes that are known only from the last report, because that has expired.

        Normally a later report removes them. If the reporter stays down, a zombie would count as load for ever.
        """
        self._listed = {}
        self.reported_only = {}
        self.reported_only_size = ZERO

    def attempt_allocated(self, attempt_id: str) -> None:
        """Leave it to the ledger to count an attempt, which now has a Pod or a reservation."""
        self._drop_reported_only(attempt_id)
        self.tombstones.pop(attempt_id, None)

    def reservation_released(self, attempt_id: str) -> None:
        """Count an attempt as reported only again, if its create was rejected but the last report lists its ID.

        A Pod that was force-deleted under a former leader may still run, and a new attempt may reuse its ID. The
        reservation then counted in its place, so releasing that would make the running sandbox vanish from the load.
        """
        size = self._listed.get(attempt_id)
        if size is not None and attempt_id not in self.reported_only:
            self.reported_only[attempt_id] = size
            self.reported_only_size += size

    def add_tombstone(self, attempt_id: str, pod_uid: str | None) -> None:
        """Record that an attempt ended, so an older report cannot revive it. The oldest tombstones are evicted."""
        if (tombstone := self.tombstones.get(attempt_id)) is not None:
            tombstone.pod_uid = pod_uid
            return
        self._drop_reported_only(attempt_id)
        self.tombstones[attempt_id] = Tombstone(pod_uid)
        if len(self.tombstones) > MAX_TOMBSTONES:
            self.tombstones.popitem(last=False)

    @property
    def zombies(self) -> int:
        return sum(1 for attempt_id in self.reported_only if self._is_zombie(attempt_id))

    def _is_zombie(self, attempt_id: str) -> bool:
        if attempt_id in self.tombstones:
            return True
        # A Pod that ended before this process started has no tombstone, so repeated reports without a Pod count too.
        return self._reports_without_pod.get(attempt_id, 0) >= ZOMBIE_AFTER_REPORTS

    def _expire_tombstones(self) -> None:
        for attempt_id, tombstone in list(self.tombstones.items()):
            if attempt_id not in self._listed:
                tombstone.absent += 1
                if tombstone.absent >= TOMBSTONE_EXPIRES_AFTER_REPORTS:
                    del self.tombstones[attempt_id]

    def _drop_reported_only(self, attempt_id: str) -> None:
        size = self.reported_only.pop(attempt_id, None)
        if size is not None:
            self.reported_only_size -= size
