"""Allocations on one node, with running totals.

Reading a total takes constant time. Every change repacks the `Figures` for the next decision. Only
`sandberth.core.ledger` changes an account.
"""

from collections import Counter, OrderedDict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from math import inf

from sandberth.core.figures import Figures, pack, unpack
from sandberth.core.node import Allocatable
from sandberth.core.report import Freshness, Report
from sandberth.core.resources import ANY_ADDRESS, ZERO, Requests, Resources
from sandberth.core.views import View, view_sum

MAX_TOMBSTONES = 4096
LISTINGS_THAT_MAKE_A_ZOMBIE = 3
NOTHING_ALLOCATABLE = Allocatable()


@dataclass(slots=True, eq=False)
class Allocation:
    """Capacity held on one node, by one of our attempts or by another Pod."""

    key: str
    attempt_id: str | None  # None: another Pod, or a reservation kept in `beside`
    node_name: str
    nominal: Resources
    requests: Requests
    starting: bool
    answered: bool = True  # the create's outcome is known, or the Pod was found by a list
    pod_uid: str | None = None
    reservation: tuple[str, Resources, Requests] | None = None  # node and sizes as reserved, while the create is open
    ended_pod_uid: str | None = None  # a Pod of this attempt that was seen to end
    ended_elsewhere: bool = False  # that Pod was on another node than this one
    beside: "Allocation | None" = None  # the reservation, if the attempt's Pod appeared on another node
    pod_seen: bool = False  # by the Pod cache
    created_version: int = 0  # resourceVersion in the create's response, until the cache shows the Pod
    optimistically_removed: bool = False
    warm: bool = False  # an unclaimed Pod of a pool

    @property
    def counts_optimistically(self) -> bool:
        """Whether the optimistic sum includes this allocation: it was created and not removed since."""
        return self.attempt_id is not None and self.answered and not self.optimistically_removed


@dataclass(slots=True)
class Tombstone:
    """An ended attempt with its Pod, and how many reports have listed or omitted it since."""

    pod_uid: str | None
    listed: int = 0
    absent: int = 0


@dataclass(slots=True, eq=False)
class Account:
    """One node's allocations with their running sums; keyed by the Node's UID."""

    node_uid: str
    node_name: str
    allocatable: Allocatable = NOTHING_ALLOCATABLE
    allocations: dict[str, Allocation] = field(default_factory=dict)
    reported_only: dict[str, Resources] = field(default_factory=dict)
    listed: Mapping[str, Resources] = field(default_factory=dict)  # by the last complete report
    listed_alone: dict[str, int] = field(default_factory=dict)  # ID without Pod or tombstone -> reports in a row
    tombstones: OrderedDict[str, Tombstone] = field(default_factory=OrderedDict)
    report: Report | None = None
    report_seen_at_s: float = 0.0
    reported_used_cpu: int | None = None
    usage_counts_until_s: float = -inf
    report_counts_until_s: float = -inf
    accounted_at_report_cpu: int = 0  # the reconciled CPU at the time of the last report
    retired_histories: set[str] = field(default_factory=set)
    sandboxes: int = 0
    warm: int = 0  # unclaimed Pods of pools; they are not in `sandboxes` or `starting`
    warm_cpu: int = 0
    warm_at_report_cpu: int = 0
    starting: int = 0
    in_progress: int = 0  # creates without a response: the article's InProgress
    changes: int = 0  # grows when an allocation ends or changes, so rejected Sandboxes can retry
    held_cpu: int = 0
    held_memory: int = 0
    reported_only_cpu: int = 0
    reported_only_memory: int = 0
    in_progress_cpu: int = 0
    in_progress_memory: int = 0
    delta_cpu: int = 0  # the optimistic adds - removes since the last report; may be negative
    delta_memory: int = 0
    requested_cpu: int = 0
    requested_memory: int = 0
    requested_ephemeral_storage: int = 0
    requested_extended: Counter[str] = field(default_factory=Counter)
    host_ports: dict[tuple[str, int], Counter[str]] = field(default_factory=dict)
    block: bytes = pack(*Figures())

    # --- reading ---

    def packed(self) -> bytes:
        """Return the current figures, packed in the field order of `Figures`."""
        allocatable, report = self.allocatable, self.report
        return pack(
            allocatable.cpu_millicores,
            allocatable.memory_bytes,
            allocatable.pods,
            len(self.allocations),
            self.held_cpu,
            self.held_memory,
            self.requested_cpu,
            self.requested_memory,
            self.held_cpu + self.reported_only_cpu,
            0 if report is None else report.allocated.cpu_millicores,
            self.in_progress_cpu,
            self.delta_cpu,
            -1 if self.reported_used_cpu is None else self.reported_used_cpu,
            self.accounted_at_report_cpu + self.warm_cpu - self.warm_at_report_cpu,  # a claim adds usage, a refill none
            self.in_progress,
            self.report_seen_at_s,
            self.usage_counts_until_s,
            self.report_counts_until_s,
        )

    @property
    def figures(self) -> Figures:
        """The unpacked numbers that a decision reads."""
        return unpack(self.block)

    def freshness(self, now_s: float) -> Freshness:
        """Return how far the last report can be trusted at `now_s` of our own monotonic clock."""
        if self.report is None:
            return Freshness.NO_REPORT
        if now_s > self.report_counts_until_s:
            return Freshness.STALE
        return Freshness.USAGE_EXPIRED if now_s > self.usage_counts_until_s else Freshness.FRESH

    def report_age_seconds(self, now_s: float) -> float | None:
        """Return the seconds since the last accepted report was first seen, or None without one."""
        return None if self.report is None else now_s - self.report_seen_at_s

    def accounted(self, view: View, now_s: float) -> Resources:
        """Return the node's exact sum in this accounting mode; never below 0."""
        report = self.report
        trusted = report is not None and now_s <= self.report_counts_until_s
        reported = ZERO if report is None else report.allocated
        return Resources(
            view_sum(
                view,
                trusted=trusted,
                reconciled=self.held_cpu + self.reported_only_cpu,
                reported=reported.cpu_millicores,
                in_progress=self.in_progress_cpu,
                delta=self.delta_cpu,
            ),
            view_sum(
                view,
                trusted=trusted,
                reconciled=self.held_memory + self.reported_only_memory,
                reported=reported.memory_bytes,
                in_progress=self.in_progress_memory,
                delta=self.delta_memory,
            ),
        )

    def idle_cpu(self, view: View) -> int:
        """Return the part of the accounted CPU that warm Pods hold. It is not load."""
        return self.warm_at_report_cpu if view is View.METRICS else self.warm_cpu

    @property
    def held(self) -> Resources:
        """The sum of Pods and reservations, without reports. The fit check uses it."""
        return Resources(self.held_cpu, self.held_memory)

    @property
    def reconciled(self) -> Resources:
        """The sum of all allocations, plus sandboxes that only the last complete report lists."""
        return Resources(self.held_cpu + self.reported_only_cpu, self.held_memory + self.reported_only_memory)

    @property
    def zombies(self) -> int:
        """Return the number of orphaned sandboxes: still reported long after their Pods ended.

        A Pod that ended before this process started has no tombstone.
        """
        return sum(
            attempt_id in self.tombstones or self.listed_alone.get(attempt_id, 0) >= LISTINGS_THAT_MAKE_A_ZOMBIE
            for attempt_id in self.reported_only
        )

    def unconfirmed(self) -> int:
        """Return how many created attempts the last report does not list."""
        return sum(1 for _ in self._unconfirmed())

    def unconfirmed_size(self) -> Resources:
        """Return the nominal size of the created attempts that the last report does not list."""
        cpu = memory = 0
        for allocation in self._unconfirmed():
            cpu += allocation.nominal.cpu_millicores
            memory += allocation.nominal.memory_bytes
        return Resources(cpu, memory)

    def _unconfirmed(self) -> Iterator[Allocation]:
        listed = self.report.sandboxes if self.report is not None else {}
        return (
            allocation
            for allocation in self.allocations.values()
            if allocation.attempt_id is not None and allocation.answered and allocation.attempt_id not in listed
        )

    def host_port_taken(self, address: str, protocol: str, port: int) -> bool:
        """Return whether a Pod on the node already binds this port on this or on every address."""
        taken = self.host_ports.get((protocol, port))
        if not taken:
            return False
        return address == ANY_ADDRESS or ANY_ADDRESS in taken or address in taken

    # --- changing (by the ledger alone) ---

    def add(self, allocation: Allocation) -> None:
        """Add an allocation; its key must be new."""
        self.allocations[allocation.key] = allocation
        self._count(allocation, 1)
        self._pack()

    def remove(self, allocation: Allocation) -> None:
        """Remove an allocation, freeing exactly what it held."""
        del self.allocations[allocation.key]
        self._count(allocation, -1)
        self.changes += 1
        self._pack()

    def resize(self, allocation: Allocation, nominal: Resources, requests: Requests) -> None:
        """Replace the sizes of an allocation of this account."""
        if nominal == allocation.nominal and requests == allocation.requests:
            return
        if allocation.counts_optimistically:
            self.optimistic_add(nominal - allocation.nominal)
        self._count(allocation, -1)
        allocation.nominal, allocation.requests = nominal, requests
        self._count(allocation, 1)
        self.changes += 1
        self._pack()

    def set_starting(self, allocation: Allocation, *, starting: bool) -> None:
        """Set whether the allocation counts towards the cap on starting sandboxes."""
        if allocation.attempt_id is not None and not allocation.warm and allocation.starting != starting:
            self.starting += 1 if starting else -1
        allocation.starting = starting

    def set_warm(self, allocation: Allocation, *, warm: bool) -> None:
        """Set whether the allocation only holds capacity, or counts as load too."""
        self._count(allocation, -1)
        allocation.warm = warm
        self._count(allocation, 1)
        self._pack()

    def take_report(self, report: Report, now_s: float) -> None:
        """Replace the last report; the optimistic sum starts again from it."""
        self.report = report
        self.report_seen_at_s = now_s
        self.reported_used_cpu = None if report.used is None else report.used.cpu_millicores
        self.usage_counts_until_s = now_s + report.usage_expires_after_seconds
        self.report_counts_until_s = now_s + report.expires_after_seconds
        self.delta_cpu = self.delta_memory = 0
        self._pack()

    def set_accounted_at_report(self, cpu_millicores: int) -> None:
        """Set the reconciled CPU at the time of the last report."""
        self.accounted_at_report_cpu, self.warm_at_report_cpu = cpu_millicores, self.warm_cpu
        self._pack()

    def set_allocatable(self, allocatable: Allocatable) -> None:
        """Set the node's allocatable resources."""
        self.allocatable = allocatable
        self._pack()

    def settle(self, allocation: Allocation) -> None:
        """Move an allocation from in progress to the optimistic sum, unless it is already deleted."""
        self._count_in_progress(allocation, -1)
        if allocation.counts_optimistically:
            self.optimistic_add(allocation.nominal)
        self._pack()

    def set_reported_only(self, sandboxes: dict[str, Resources]) -> None:
        """Replace the sandboxes that only the last complete report lists."""
        self.reported_only = sandboxes
        self.reported_only_cpu = sum(size.cpu_millicores for size in sandboxes.values())
        self.reported_only_memory = sum(size.memory_bytes for size in sandboxes.values())
        self._pack()

    def optimistic_add(self, size: Resources) -> None:
        """Count a created sandbox until the next report: the article's OptimisticAdd."""
        self.delta_cpu += size.cpu_millicores
        self.delta_memory += size.memory_bytes
        self._pack()

    def optimistic_remove(self, size: Resources) -> None:
        """Stop counting a deleted sandbox before the next report: the article's OptimisticRemove."""
        self.optimistic_add(ZERO - size)

    def add_tombstone(self, attempt_id: str, pod_uid: str | None) -> None:
        """Record that an attempt ended, so an older report cannot revive it. The oldest tombstones are evicted."""
        if (tombstone := self.tombstones.get(attempt_id)) is not None:
            tombstone.pod_uid = pod_uid
            return
        self._drop_reported_only(attempt_id)
        self.tombstones[attempt_id] = Tombstone(pod_uid)
        if len(self.tombstones) > MAX_TOMBSTONES:
            self.tombstones.popitem(last=False)

    def remove_tombstone(self, attempt_id: str) -> None:
        """Drop an attempt's tombstone and reported size, because it now has a Pod or a reservation."""
        self._drop_reported_only(attempt_id)
        self.tombstones.pop(attempt_id, None)

    def _drop_reported_only(self, attempt_id: str) -> None:
        size = self.reported_only.pop(attempt_id, None)
        if size is not None:
            self.reported_only_cpu -= size.cpu_millicores
            self.reported_only_memory -= size.memory_bytes
            self._pack()

    def _count(self, allocation: Allocation, sign: int) -> None:
        self.held_cpu += sign * allocation.nominal.cpu_millicores
        self.held_memory += sign * allocation.nominal.memory_bytes
        requests = allocation.requests
        self.requested_cpu += sign * requests.cpu_millicores
        self.requested_memory += sign * requests.memory_bytes
        self.requested_ephemeral_storage += sign * requests.ephemeral_storage_bytes
        for name, amount in requests.extended:
            self.requested_extended[name] += sign * amount
        for address, protocol, port in requests.host_ports:
            taken = self.host_ports.setdefault((protocol, port), Counter())
            taken[address] += sign
            if taken[address] == 0:
                del taken[address]
            if not taken:
                del self.host_ports[protocol, port]
        if allocation.attempt_id is not None:
            if allocation.warm:
                self.warm += sign
                self.warm_cpu += sign * allocation.nominal.cpu_millicores
            else:
                self.sandboxes += sign
                self.starting += sign if allocation.starting else 0
            if not allocation.answered:
                self._count_in_progress(allocation, sign)

    def _count_in_progress(self, allocation: Allocation, sign: int) -> None:
        self.in_progress += sign
        self.in_progress_cpu += sign * allocation.nominal.cpu_millicores
        self.in_progress_memory += sign * allocation.nominal.memory_bytes

    def _pack(self) -> None:
        """Rebuild the block. Every change must call this last."""
        self.block = self.packed()
