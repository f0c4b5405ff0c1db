"""Estimates what a node will use, from its last measurement and from the Sandboxes that it holds now.

    memory = what was measured
             - what the Sandboxes used that have ended since
             + what each young Sandbox is expected to use beyond its measured use

An agent idles before it works, so a Sandbox is young until reports have seen it run for a minute. It is expected to
use its reservation, or more if the settled Sandboxes of its namespace use more of theirs, up to its limit. Warm Pods
are idle, and count only with what they were measured to use.

    CPU = what was measured + share x (sizes now - sizes then)

That share is learned from all nodes. A measurement counts for ten minutes, and a node without one counts by its
reservations.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from math import inf

from sandberth.core.accounting.account import Account, Allocation, Measurement, expected_use
from sandberth.core.accounting.shares import NodeSums, Shares
from sandberth.core.nodes.report import Report

SETTLED_AFTER_SECONDS = 60.0
MEASUREMENT_TTL_SECONDS = 600.0
_SMOOTHING_FACTOR = 0.05  # The weight of the newest report in the moving average of the CPU share.
_MAX_PLAUSIBLE_OVERCOMMIT = 100  # Nothing is learned from a report that allocates over 100 times the node's CPU.


def expected_cpu(account: Account, now_s: float, share: float = 0.0) -> float:
    """Return a node's CPU usage in millicores, if Sandboxes use this share of their size."""
    last = account.measurement
    active = account.held_cpu + account.reported_only_cpu - account.score.warm_cpu
    if now_s > last.counts_until_s:
        return share * active
    return max(0.0, last.used.cpu_millicores + share * (active - last.active_cpu))


def expected_memory(account: Account, now_s: float, reserved: int = 0, burst: int = 0, namespace: str = "") -> int:
    """Return a node's memory use, with one more Sandbox that has `reserved` bytes and may use `burst` more."""
    last = account.measurement
    if now_s > last.counts_until_s:
        return account.held_memory + account.reported_only_memory - account.score.warm_memory + reserved
    # The account's sum has each Sandbox once, with the larger of its measured and its expected use.
    total = last.other_memory + account.sandbox_memory
    for attempt_id, size in account.reported_only.items():
        total += max(size.memory_bytes, last.sandbox_memory.get(attempt_id, 0))
    if not burst:
        return total + reserved
    return total + expected_use(reserved, burst, last.shares.of(namespace, account.node_uid))


@dataclass(slots=True)
class _CpuShare:
    """Averages use and size separately, so that a nearly empty node has little weight."""

    used: float = 0.0
    size: float = 0.0

    def value(self, default: float = 1.0) -> float:
        return self.used / self.size if self.size else default

    def learn(self, share: float, size: float) -> None:
        self.used += _SMOOTHING_FACTOR * (max(0.0, share) * size - self.used)
        self.size += _SMOOTHING_FACTOR * (size - self.size)


class Usage:
    """Takes in the measurements of all nodes."""

    def __init__(self) -> None:
        self.cpu = _CpuShare()
        self.memory = Shares()
        self.fresh_until_s = -inf  # After this time no node has a fresh measurement.

    def measure(self, account: Account, report: Report, now_s: float) -> None:
        if report.used is None:
            account.measurement = account.measurement._replace(fresh_until_s=-inf)
            return
        self._learn_cpu_share(account, report, report.used.cpu_millicores)
        by_sandbox = _memory_by_sandbox(account, report, report.used.memory_bytes)
        fresh_until_s = now_s + report.usage_expires_after_seconds
        self.fresh_until_s = max(self.fresh_until_s, fresh_until_s)
        account.measurement = Measurement(
            used=report.used,
            fresh_until_s=fresh_until_s,
            counts_until_s=max(fresh_until_s, now_s + MEASUREMENT_TTL_SECONDS),
            active_cpu=_held_cpu_at(report, account) - account.score.warm_cpu,
            sandbox_memory=by_sandbox,
            other_memory=report.used.memory_bytes - sum(by_sandbox.values()),
            shares=self.memory,
        )
        for each in _sandboxes(account):
            is_in_report = each.key in by_sandbox or _is_listed(each, report)
            if not is_in_report:
                continue  # It keeps its last value. A Pod that was just claimed is still reported under its old ID.
            settled = _advance_settling(each, report, now_s)
            account.set_memory(each, used=by_sandbox.get(each.key, 0), settled=settled)
        self.memory.replace(account.node_uid, _settled_sums(account), now_s)
        self.renew_expectations(account)

    def renew_expectations(self, account: Account) -> None:
        for each in _sandboxes(account):
            if not each.settled:
                account.set_memory_share(each, self.memory.of(each.namespace, account.node_uid))

    def prepare(self, account: Account, allocation: Allocation) -> None:
        """Give an allocation that is about to be added what is known of its use."""
        measured = account.measurement.sandbox_memory
        allocation.used_memory = measured.get(allocation.key, allocation.used_memory)
        allocation.memory_share = self.memory.of(allocation.namespace, account.node_uid)

    def _learn_cpu_share(self, account: Account, report: Report, used_cpu: int) -> None:
        """The share is capped, so that one wrong report cannot outweigh the others for hours."""
        if report.allocated.cpu_millicores > _MAX_PLAUSIBLE_OVERCOMMIT * account.allocatable.cpu_millicores:
            return
        active_cpu = report.allocated.cpu_millicores - account.score.warm_cpu
        if active_cpu > 0 and len(report.sandboxes) > account.warm:
            self.cpu.learn(min(1.0, used_cpu / active_cpu), active_cpu)


def _sandboxes(account: Account) -> Iterator[Allocation]:
    return (each for each in account.allocations.values() if each.attempt_id is not None)


def _is_listed(allocation: Allocation, report: Report) -> bool:
    if report.complete:
        return allocation.key in report.sandboxes
    return allocation.is_observed


def _advance_settling(allocation: Allocation, report: Report, now_s: float) -> bool:
    """Note when a report first shows a Sandbox running, and return whether it has settled since."""
    if allocation.starting or allocation.warm or not _is_listed(allocation, report):
        return allocation.settled
    allocation.running_since_s = min(allocation.running_since_s, now_s)
    return now_s - allocation.running_since_s >= SETTLED_AFTER_SECONDS


def _memory_by_sandbox(account: Account, report: Report, total: int) -> Mapping[str, int]:
    """Return each Sandbox's part of a node's measured memory. The parts never exceed the total."""
    if report.sandbox_memory is None:
        return _divide_by_reservation(account, report, total)
    sum_of_parts = sum(report.sandbox_memory.values())
    if sum_of_parts <= total:
        return report.sandbox_memory
    return {attempt_id: used * total // sum_of_parts for attempt_id, used in report.sandbox_memory.items()}


def _divide_by_reservation(account: Account, report: Report, total: int) -> dict[str, int]:
    """Estimate each Sandbox's memory use if a report has only the total. Other Pods count with their requests."""
    if report.complete:
        reserved = {attempt_id: size.memory_bytes for attempt_id, size in report.sandboxes.items()}
        allocated = report.allocated.memory_bytes
    else:
        reserved = {each.key: each.nominal.memory_bytes for each in _sandboxes(account) if each.is_observed}
        allocated = account.others.memory + sum(reserved.values())
    for each in _sandboxes(account):
        if each.warm:
            reserved.pop(each.key, None)
    all_reserved = sum(reserved.values())
    used_by_others = max(0, allocated - all_reserved)  # Here warm Pods count among the other Pods.
    to_divide = max(0, total - used_by_others)
    parts = {attempt_id: to_divide * size // all_reserved for attempt_id, size in reserved.items() if size}
    for attempt_id in parts.keys() & account.allocations.keys():
        parts[attempt_id] = min(parts[attempt_id], account.allocations[attempt_id].memory_limit)
    return parts


def _settled_sums(account: Account) -> NodeSums:
    sums = NodeSums(Counter(), Counter(), account.measurement.counts_until_s)
    for each in _sandboxes(account):
        if each.settled and each.nominal.memory_bytes:
            sums.used[each.namespace] += min(each.used_memory, each.memory_limit)
            sums.reserved[each.namespace] += each.nominal.memory_bytes
    return sums


def _held_cpu_at(report: Report, account: Account) -> int:
    """Return the CPU in millicores that the node held when it took `report`.

    Sandboxes may start and end while a report is on its way, so only those that it lists count, plus all other Pods. If
    the report's list is incomplete, the node's current load under ID reconciliation is used instead.
    """
    if not report.complete:
        return account.reconciled.cpu_millicores
    other_pods_cpu = account.held_cpu - sum(each.nominal.cpu_millicores for each in _sandboxes(account))
    listed_cpu = sum(size.cpu_millicores for size in report.sandboxes.values())
    return other_pods_cpu + listed_cpu
