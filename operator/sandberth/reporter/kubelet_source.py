"""Reports the allocations and usage of one node, using data from its kubelet.

Unlike with the API source, a force-deleted sandbox counts until it stops, and static pods count before their mirrors
exist. A partition between API server and kubelet shows as an ageing report.

The Node's UID comes from the NodeCapacity's owner, which the operator writes. Its allocatable size comes from the pod's
environment. The reporter therefore needs no permission to read Nodes, which would cover all of them.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Container
from dataclasses import replace
from random import Random
from typing import Any, Final

from sandberth.core.errors import SandberthError
from sandberth.core.nodes.report import USAGE_EXPIRES_AFTER_INTERVALS
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.retries import EQUAL_JITTER, pause_seconds, retry_after_seconds
from sandberth.kube.resources.pods import PodFacts
from sandberth.reporter.capacity import Capacity
from sandberth.reporter.kubelet import Kubelet, KubeletError, KubeletUsage
from sandberth.reporter.probes import exposition
from sandberth.reporter.problemlog import ProblemLog
from sandberth.reporter.schedule import Schedule
from sandberth.reporter.settings import KubeletSettings, UsageSource
from sandberth.reporter.snapshot import NodeSnapshot, report_body, take_snapshot, usage_by_attempt, usage_of_plain_pods
from sandberth.reporter.writing import ReportApi, WriteOutcome, Writer

LOG = logging.getLogger(__name__)
_FIRST_RETRY_SECONDS: Final = 1.0
_SILENT_SECONDS: Final = 300.0
_RETRY_STATS_FOR_INTERVALS: Final = USAGE_EXPIRES_AFTER_INTERVALS - 1


class NotYetError(SandberthError):
    """No usable NodeCapacity exists. `cause` is a stable category."""

    def __init__(self, cause: str, message: str) -> None:
        super().__init__(message)
        self.cause = cause


class KubeletReporter:
    """Writes a report for one node in every interval. `run` ends only when cancelled."""

    def __init__(
        self,
        kubelet: Kubelet,
        api: ReportApi,
        settings: KubeletSettings,
        *,
        rng: Random,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.settings = settings
        self.writer = Writer(api, clock)
        self.written = 0
        self.failed = 0
        self.schedule = Schedule(
            settings.interval_seconds, clock=clock, early_seconds=rng.uniform(0, settings.interval_seconds)
        )
        self._kubelet = kubelet
        self._api = api
        self._rng = rng
        self._clock = clock
        # The NodeCapacity that reports are written to, or None if it must be read first.
        self._seen: Capacity | None = None
        self._unready: str | None = "no report is written yet"
        self._pods = 0
        # The Pods that were counted when the reporter last added up the node's allocated resources.
        self._counted: tuple[PodFacts, ...] = ()
        self._unlisted: set[str] = set()  # The UIDs of those of them that the kubelet no longer lists.
        self._failures = 0  # The number of attempts to report that have failed in a row.
        self._retry: asyncio.TimerHandle | None = None
        self._ticked_at = clock()
        self._retry_stats_until_s = 0.0
        self._reports = ProblemLog(LOG, f"Node {settings.node_name} is reported.")
        self._stats = ProblemLog(LOG, "The kubelet's stats are back; reports include usage.")
        self._lists = ProblemLog(LOG, "All pods of the kubelet can be read again.")

    async def run(self) -> None:
        """Report immediately, then on schedule."""
        LOG.info(
            "Reporting node %s every %g s from the kubelet at %s:%d, usage: %s.",
            self.settings.node_name,
            self.settings.interval_seconds,
            self.settings.address,
            self.settings.port,
            self.settings.usage,
        )
        try:
            await self.schedule.run(self._tick)
        finally:
            self._cancel_retry()

    def not_alive(self) -> str | None:
        """Return why a restart is needed: no report attempt has finished for too long."""
        silence = self._clock() - self._ticked_at
        if silence <= max(_SILENT_SECONDS, 3 * self.settings.interval_seconds):
            return None
        return f"no report attempt has finished for {silence:.0f} s"

    def not_ready(self) -> str | None:
        """Return why this reporter is not reporting its node, or None if it is."""
        return self._unready

    def metrics(self) -> str:
        return exposition(written=self.written, failed=self.failed, pods=self._pods)

    async def _tick(self, _: frozenset[int] | None) -> None:
        """Report once. After a failure, retry with backoff before the next interval."""
        self._cancel_retry()
        try:
            await self._report()
        except Exception as error:
            if not isinstance(error, SandberthError):
                LOG.exception("Unexpected error while reporting node %s.", self.settings.node_name)
            self._fail(error)
        else:
            self._failures = 0
        self._ticked_at = self._clock()

    async def _report(self) -> None:
        capacity = self._seen or await self._find()
        if self.writer.is_superseded(capacity):
            return
        usage = await self._usage()
        earlier_pods = self._counted
        pods, snapshot = await self._snapshot()
        self._pods = snapshot.pods
        used = None if usage is None else usage.node
        if self.settings.usage is UsageSource.REQUESTS:
            used = snapshot.requested
        allocatable = self.settings.allocatable
        interval_seconds = self.settings.interval_seconds
        report = report_body(snapshot, capacity.node_uid or "", allocatable, used, interval_seconds=interval_seconds)
        if usage is not None:
            # The sample is seconds old, so it may include Pods that have ended or vanished since.
            report |= _usage_fields(usage, (*earlier_pods, *pods), self._unlisted)
        outcome = await self.writer.write(capacity, lambda: report)
        if outcome is WriteOutcome.WRITTEN:
            self._seen = capacity
            self._unready = None
            self.written += 1
            self._reports.end()
            return
        self._seen = None
        if outcome is WriteOutcome.SUPERSEDED:
            self._unready = "another reporter has taken over this node"
            return
        self.writer.forget(capacity.uid)
        raise NotYetError("gone", "its NodeCapacity was deleted or recreated")

    async def _find(self) -> Capacity:
        """Return the NodeCapacity of this node. Raises NotYetError if there is none that can be reported to."""
        name = self.settings.node_name
        capacity = await self._api.read(name)
        if capacity is None:
            raise NotYetError("absent", f"there is no NodeCapacity {name} yet; the operator creates one for each Node")
        if capacity.node_uid is None:
            raise NotYetError("unowned", f"NodeCapacity {name} belongs to no Node; the operator will recreate it")
        return capacity

    async def _usage(self) -> KubeletUsage | None:
        """Return the node's usage, or None if it is disabled or unknown.

        While the last measurement still counts, a transient error fails the whole report, which is then retried. One
        without usage would replace that measurement, and the node's penalty would make Sandboxes pass over its warm
        Pods.
        """
        if self.settings.usage is not UsageSource.METRICS:
            return None
        try:
            used = await self._kubelet.usage()
        except KubeletError as error:
            if error.is_transient and self._clock() < self._retry_stats_until_s:
                raise
            self._stats.begin(error.cause, f"Reports leave usage out: {error}")
            return None
        self._stats.end()
        self._retry_stats_until_s = self._clock() + _RETRY_STATS_FOR_INTERVALS * self.settings.interval_seconds
        return used

    async def _snapshot(self) -> tuple[tuple[PodFacts, ...], NodeSnapshot]:
        """Return the node's Pods and their allocations. A partly unreadable list is marked incomplete."""
        pods, unreadable = await self._kubelet.pods()
        unlisted = await self._left_running({pod.uid for pod in pods})
        self._unlisted = {pod.uid for pod in unlisted}
        pods += unlisted
        self._counted = tuple(pod for pod in pods if not pod.terminal)
        snapshot = take_snapshot(pods)
        if not unreadable:
            self._lists.end()
            return pods, snapshot
        self._lists.begin("pods", f"{len(unreadable)} pods are left out: they cannot be read ({unreadable[0]})")
        return pods, replace(snapshot, complete=False)

    async def _left_running(self, listed: Container[str]) -> tuple[PodFacts, ...]:
        """Return the pods that still run although the kubelet no longer lists them.

        They were force-deleted, or the kubelet has restarted and is adding its pods to the list one by one.
        """
        vanished = [pod for pod in self._counted if pod.uid not in listed]
        if not vanished:
            return ()
        try:
            running = await self._kubelet.running()
        except KubeletError as error:
            LOG.debug("Whether %d pods still run is not known: %s", len(vanished), error)
            return ()
        return tuple(pod for pod in vanished if pod.uid in running)

    def _fail(self, error: Exception) -> None:
        """Log the error if its cause is new, and schedule a retry with backoff from one second up to one interval."""
        self.failed += 1
        self._reports.begin(_cause(error), f"Node {self.settings.node_name} cannot be reported: {error}")
        self._failures += 1
        longest = self.settings.interval_seconds
        pause = pause_seconds(
            self._failures, self._rng, first_seconds=_FIRST_RETRY_SECONDS, max_seconds=longest, jitter=EQUAL_JITTER
        )
        pause = max(pause, retry_after_seconds(error))
        self._retry = asyncio.get_running_loop().call_later(pause, self.schedule.wake)

    def _cancel_retry(self) -> None:
        if self._retry is not None:
            self._retry.cancel()
            self._retry = None


def _usage_fields(usage: KubeletUsage, pods: tuple[PodFacts, ...], unlisted: Container[str]) -> dict[str, Any]:
    # The operator takes a force-deleted plain Pod for ended, so its usage must stay part of the background.
    listed = [pod for pod in pods if pod.uid not in unlisted]
    fields: dict[str, Any] = {"systemCpu": usage.system_cpu}
    if usage.pod_cpu:
        fields["sandboxCpu"] = usage_by_attempt(pods, usage.pod_cpu)
        fields["podCpu"] = usage_of_plain_pods(listed, usage.pod_cpu)
    if usage.pod_memory:
        fields["sandboxMemory"] = usage_by_attempt(pods, usage.pod_memory)
        fields["podMemory"] = usage_of_plain_pods(listed, usage.pod_memory)
    return {name: value for name, value in fields.items() if value is not None}


def _cause(error: Exception) -> str:
    if isinstance(error, (KubeletError, NotYetError)):
        return error.cause
    return f"{error.status} {error.reason}" if isinstance(error, ApiError) else type(error).__name__
