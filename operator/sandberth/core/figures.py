"""The numbers that a decision reads for one node, packed into one block of memory.

With thousands of nodes, CPU cache misses dominate a decision. As separate objects these numbers would be in about
twenty places per node. The account keeps the exact integers and rebuilds the block after every change. The block has
floats, exact to 2**53: nine trillion cores, or eight pebibytes.
"""

from math import inf
from struct import Struct
from typing import NamedTuple

from sandberth.core.views import View, view_sum


class Figures(NamedTuple):
    """One node's numbers: CPU in millicores, memory in bytes, times in monotonic seconds.

    Without a report both expiry times are -inf. `used_cpu` is -1 if no usage was reported.
    """

    allocatable_cpu: float = 0
    allocatable_memory: float = 0
    allocatable_pods: float = 0
    pods: float = 0
    held_cpu: float = 0
    held_memory: float = 0
    requested_cpu: float = 0
    requested_memory: float = 0
    reconciled_cpu: float = 0
    reported_cpu: float = 0
    in_progress_cpu: float = 0
    delta_cpu: float = 0
    used_cpu: float = -1
    accounted_at_report_cpu: float = 0
    in_progress: float = 0
    report_seen_at_s: float = 0
    usage_counts_until_s: float = -inf
    report_counts_until_s: float = -inf

    def report_age_seconds(self, now_s: float) -> float | None:
        """Return the seconds since the last accepted report was first seen, or None without one."""
        return None if self.report_counts_until_s == -inf else now_s - self.report_seen_at_s

    def expired(self, now_s: float) -> bool:
        """Return whether the report is too old to trust, or absent."""
        return now_s > self.report_counts_until_s

    def accounted_cpu(self, view: View, now_s: float) -> float:
        """Return the node's CPU in this accounting mode, in millicores; never below 0."""
        if view is View.RECONCILED:
            return self.reconciled_cpu
        return view_sum(
            view,
            trusted=not self.expired(now_s),
            reconciled=self.reconciled_cpu,
            reported=self.reported_cpu,
            in_progress=self.in_progress_cpu,
            delta=self.delta_cpu,
        )

    def projected_cpu(self, now_s: float, usage_fraction: float = 0.0) -> float:
        """Return the reported or projected CPU usage in millicores: at least 0, and 0 if none was reported.

        CPU added or removed since the report changes the usage by `usage_fraction` of its size. If the reported usage
        has expired, that fraction of all held CPU counts. At 0 the node would seem emptier than the others and be
        overloaded.
        """
        used = self.used_cpu
        if used < 0:
            return 0.0
        if now_s > self.usage_counts_until_s:
            return usage_fraction * self.reconciled_cpu
        if not usage_fraction:
            return used
        return max(0.0, used + usage_fraction * (self.reconciled_cpu - self.accounted_at_report_cpu))


_BLOCK = Struct(f"{len(Figures._fields)}d")
pack = _BLOCK.pack
"""Return the block of a node's figures, given in the order of their fields. Raises OverflowError beyond 2**1024."""


def unpack(block: bytes) -> Figures:
    """Return the figures of a block."""
    return Figures._make(_BLOCK.unpack(block))
