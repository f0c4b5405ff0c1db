"""Estimates what a node will use, from its last measurement and from the Sandboxes that it holds now.

A measurement is seconds old when it arrives, and an agent idles before it works. So a Sandbox is young until a report
has seen it run for a minute, and counts with at least the memory that it reserves. After that it is settled, and the
measurement speaks for it. Warm Pods are idle, and add nothing until they are claimed.

    memory = rest + share x settled reservations + max(1, share) x young reservations
    CPU    = measured + share x (sizes now - sizes then)

The shares are learned from all nodes. The rest makes the sum agree with the measurement, without counting the young
Sandboxes twice. A measurement counts for ten minutes, and a node without one counts by its reservations.
"""

from dataclasses import dataclass
from math import inf

from sandberth.core.accounting.account import Account, Measurement
from sandberth.core.nodes.report import Report
from sandberth.core.resources import Resources

YOUNG_SECONDS = 60.0
KEPT_SECONDS = 600.0
_WEIGHT_OF_THE_NEWEST = 0.05
_MOST_MEMORY_SHARE = 4.0
_MOST_PLAUSIBLE_OVERCOMMIT = 100  # Nothing is learned from a report that has allocated more times the node's CPU.


def expected_cpu(account: Account, now_s: float, share: float = 0.0) -> float:
    """Return a node's CPU usage in millicores, if Sandboxes use this share of their size."""
    last, active = account.measurement, account.held_cpu + account.reported_only_cpu - account.score.warm_cpu
    if now_s > last.counts_until_s:
        return share * active
    return max(0.0, last.used.cpu_millicores + share * (active - last.active_cpu))


def expected_memory(account: Account, now_s: float, reserved: int = 0, burst: int = 0) -> int:
    """Return a node's memory use, with one more Sandbox that reserves so much and may use `burst` more."""
    last, ages = account.measurement, account.ages
    if now_s > last.counts_until_s:
        return account.held_memory + account.reported_only_memory - account.score.warm_memory + reserved
    young = _young_use(
        ages.young + account.reported_only_memory + reserved, ages.young_burst + burst, last.memory_share
    )
    return round(max(0.0, last.rest + last.memory_share * ages.settled) + young)


def _young_use(reserved: int, burst: int, share: float) -> float:
    return min(max(1.0, share) * reserved, reserved + burst)


@dataclass(slots=True)
class _Share:
    """Averages use and size separately, so that a nearly empty node has little weight."""

    used: float = 0.0
    size: float = 0.0
    learned_s: float = -inf

    def value(self, default: float = 1.0) -> float:
        return self.used / self.size if self.size else default

    def learn(self, share: float, size: float, now_s: float) -> None:
        self.used += _WEIGHT_OF_THE_NEWEST * (max(0.0, share) * size - self.used)
        self.size += _WEIGHT_OF_THE_NEWEST * (size - self.size)
        self.learned_s = now_s


class Usage:
    """Takes in measurements. All nodes share what is learned, because they get the same mix of Sandboxes."""

    def __init__(self) -> None:
        self.cpu, self._memory = _Share(), _Share()
        self.fresh_until_s = -inf  # After this time no node has a fresh measurement.

    def measure(self, account: Account, report: Report, now_s: float) -> None:
        if report.used is None:
            account.measurement = account.measurement._replace(fresh_until_s=-inf)
            return
        last, used = account.measurement, report.used.memory_bytes
        young, young_burst = _settle(account, report, now_s)
        settled = account.ages.settled
        # An old sample can still include Sandboxes that have just ended.
        is_empty = (report.complete or account.allocations) and not (young or settled or account.tombstones)
        background = used if is_empty else last.background
        others = account.others.memory if background is None else background
        self._learn(account, report, Resources(report.used.cpu_millicores, used - others), young, now_s)
        # How much of this the young Sandboxes use is unknown, so it is divided as it was when there were none.
        unexplained = used - (share := self._memory.value()) * settled
        known_rest = (
            min(unexplained, max(0.0, others if last.known_rest is None else last.known_rest)) if young else unexplained
        )
        fresh_until_s = now_s + report.usage_expires_after_seconds
        account.measurement = Measurement(
            used=report.used,
            fresh_until_s=fresh_until_s,
            counts_until_s=max(fresh_until_s, now_s + KEPT_SECONDS),
            active_cpu=_held_cpu_at(report, account) - account.score.warm_cpu,
            cpu_share=self.cpu.value(default=0.0),
            memory_share=share,
            rest=max(known_rest, unexplained - _young_use(young, young_burst, share)),
            known_rest=known_rest,
            background=background,
        )
        self.fresh_until_s = max(self.fresh_until_s, fresh_until_s)

    def _learn(self, account: Account, report: Report, used: Resources, young: int, now_s: float) -> None:
        """Each share is capped, so that one wrong report cannot outweigh the others for hours."""
        if now_s - self._memory.learned_s > KEPT_SECONDS:
            self._memory = _Share()  # Short jobs never settle, so they could not correct what others have left.
        if report.allocated.cpu_millicores > _MOST_PLAUSIBLE_OVERCOMMIT * account.allocatable.cpu_millicores:
            return
        active_cpu, settled = report.allocated.cpu_millicores - account.score.warm_cpu, account.ages.settled
        if active_cpu > 0 and len(report.sandboxes) > account.warm:
            self.cpu.learn(min(1.0, used.cpu_millicores / active_cpu), active_cpu, now_s)
        if settled:
            most = min(_MOST_MEMORY_SHARE, 1 + account.burst_memory / (settled + young))
            self._memory.learn(min(most, used.memory_bytes / (settled + young)), settled, now_s)


def _settle(account: Account, report: Report, now_s: float) -> tuple[int, int]:
    """Settle the Sandboxes that have run long enough. Return what the report's other ones reserve, and their burst."""
    young = sum(size.memory_bytes for key, size in report.sandboxes.items() if key not in account.allocations)
    burst = 0
    for each in account.allocations.values():
        if each.attempt_id is None or each.settled or each.starting or each.warm:
            continue
        if each.attempt_id in report.sandboxes or not report.complete:
            each.running_since_s = min(each.running_since_s, now_s)
            if now_s - each.running_since_s >= YOUNG_SECONDS:
                account.set_settled(each)
            else:
                young, burst = young + each.nominal.memory_bytes, burst + each.requests.memory_burst_bytes
    return young, burst


def _held_cpu_at(report: Report, account: Account) -> int:
    """Return the CPU in millicores that the node held when it took `report`.

    Sandboxes may start and end while a report is on its way, so only those that it lists count, plus all other Pods. If
    the report's list is incomplete, the node's current load under ID reconciliation is used instead.
    """
    if not report.complete:
        return account.reconciled.cpu_millicores
    ours = sum(item.nominal.cpu_millicores for item in account.allocations.values() if item.attempt_id is not None)
    return account.held_cpu - ours + sum(size.cpu_millicores for size in report.sandboxes.values())
