"""Estimates the used share of allocated CPU, to project usage between two reports."""

from sandberth.core.nodes.report import Report

WEIGHT_OF_THE_NEWEST = 0.05


class UsageFraction:
    """Learns from the reports of all nodes which share of its nominal CPU a sandbox uses on average.

    The share is one number for all nodes, because they get the same mix of sandboxes and one node is a small sample.
    Used and allocated CPU have separate exponentially weighted moving averages, so a nearly empty node has little
    weight. The value is 1 until a report lists a sandbox.
    """

    def __init__(self) -> None:
        self._used = 0.0
        self._allocated = 0.0

    @property
    def value(self) -> float:
        return min(1.0, max(0.0, self._used / self._allocated)) if self.is_learned else 1.0

    @property
    def is_learned(self) -> bool:
        return self._allocated > 0

    def learn(self, report: Report) -> None:
        """Update the averages, unless the report has no usage or no sandboxes.

        Usage is capped at the allocated CPU, so one wrong report cannot outweigh the others for hours.
        """
        if report.used is None or not report.sandboxes:
            return
        used = min(report.used.cpu_millicores, report.allocated.cpu_millicores)
        self._used += WEIGHT_OF_THE_NEWEST * (used - self._used)
        self._allocated += WEIGHT_OF_THE_NEWEST * (report.allocated.cpu_millicores - self._allocated)
