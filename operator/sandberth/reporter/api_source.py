"""Reports many nodes from one process, using the Pods in the API server.

This reporter is for clusters that allow no DaemonSet and local clusters without kubelets. It misses force-deleted
Pods that a kubelet still runs.
"""

import asyncio
import logging
import time
from collections.abc import Callable
from typing import Any

from sandberth.core.errors import SandberthError
from sandberth.core.nodes.facts import NodeFacts
from sandberth.core.resources import Resources
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.informer import Informer
from sandberth.kube.api.paths import capacity_path, node_path, pod_path
from sandberth.kube.api.store import Store
from sandberth.kube.resources.nodes import NodeObject, decode_node, node_facts, node_key
from sandberth.kube.resources.poddecoding import decode_pod
from sandberth.kube.resources.pods import PodFacts
from sandberth.reporter.capacity import Capacity, decode_capacity
from sandberth.reporter.probes import exposition
from sandberth.reporter.problemlog import ProblemLog
from sandberth.reporter.schedule import Schedule, slot_of
from sandberth.reporter.settings import ReporterSettings, UsageSource
from sandberth.reporter.snapshot import PodsByNode, report_body, take_snapshot
from sandberth.reporter.usage import NodeMetrics
from sandberth.reporter.writing import ReportApi, WriteOutcome, Writer

LOG = logging.getLogger(__name__)
# Limit concurrent report writes, so that requests to create Pods do not queue behind them at the API server. One
# concurrent write per 250 nodes is enough, because 250 writes of 80 ms fit into the 20 s report interval.
_MIN_CONCURRENT_WRITES = 4
_NODES_PER_CONCURRENT_WRITE = 250
# The reporter waits up to this long between writing two nodes' reports. Sent all at once, 100 reports would keep the
# API server and the operator busy, and Sandboxes would start later.
_GAP_SECONDS = 0.04
_MAX_REQUEST_SECONDS = 10.0
# Reports stop if the Pod watch has shown no activity for this long, because the cached Pods may be out of date.
_SILENT_SECONDS = 120.0
_DEAD_SECONDS = 300.0


class ApiReporter:
    """Writes a report for every node that owns a NodeCapacity, once per interval. `run` ends only when cancelled."""

    def __init__(
        self, client: Client, settings: ReporterSettings, *, clock: Callable[[], float] = time.monotonic
    ) -> None:
        request_seconds = min(_MAX_REQUEST_SECONDS, max(1.0, settings.interval_seconds))
        self.settings = settings
        # The Pod cache need not remember deleted Pods to detect stale events, because its only watch delivers in order.
        in_order: Store[PodFacts] = Store(tombstones=0)
        self.pods: Informer[PodFacts] = Informer(client, pod_path(), in_order, decode_pod)
        self.nodes: Informer[NodeObject] = Informer(client, node_path(), Store(node_key), decode_node)
        self.capacities: Informer[Capacity] = Informer(client, capacity_path(), Store(), decode_capacity)
        self.writer = Writer(ReportApi(self._send))
        self.written = 0
        self.failed = 0
        self.schedule = Schedule(settings.interval_seconds, settings.phase, clock)
        self._pods_by_node = PodsByNode(self.pods.store)
        self._client = client
        self._request_seconds = request_seconds
        self._metrics = NodeMetrics(client, request_seconds)
        # Maps each node whose last report could not be written to the error message.
        self._failing: dict[str, str] = {}
        self._stale_cache = ProblemLog(LOG, "The stream of pods is back; reporting continues.")
        self.capacities.store.subscribe(self._capacity_changed)
        self.nodes.store.subscribe(self._node_changed)

    def not_alive(self) -> str | None:
        """Return why a restart is needed: the Pod watch has been silent for too long."""
        silence = self.pods.seconds_since_activity()
        return f"the stream of pods has been silent for {silence:.0f} s" if silence > _DEAD_SECONDS else None

    def not_ready(self) -> str | None:
        """Return why nothing is reported yet."""
        return None if self.is_synced else "Pods, Nodes and NodeCapacities are not listed yet"

    def metrics(self) -> str:
        return exposition(written=self.written, failed=self.failed, pods=len(self.pods.store))

    @property
    def is_synced(self) -> bool:
        """Whether Pods, Nodes and NodeCapacities have been listed. Nothing is reported until then."""
        return self.pods.is_synced and self.nodes.is_synced and self.capacities.is_synced

    async def run(self) -> None:
        """Watch Pods, Nodes and NodeCapacities, and start reporting as soon as they are listed."""
        streams = (self.pods, self.nodes, self.capacities)
        async with asyncio.TaskGroup() as tasks:
            for stream in streams:
                tasks.create_task(stream.run())
            await asyncio.gather(*(stream.synced() for stream in streams))
            LOG.info(
                "Reporting %d of %d nodes every %g s (%s), usage from %s; %d pods known.",
                len(self._reportable()),
                len(self.nodes.store),
                self.settings.interval_seconds,
                self.settings.phase,
                self.settings.usage,
                len(self.pods.store),
            )
            await self.schedule.run(self._tick)

    async def _send(self, method: str, path: str, body: Any, content_type: str) -> bytes:
        return await self._client.send(
            method, path, body=body, content_type=content_type, timeout_seconds=self._request_seconds
        )

    def _capacity_changed(self, old: Capacity | None, new: Capacity | None) -> None:
        if new is None and old is not None:
            self.writer.forget(old.uid)
            self._failing.pop(old.name, None)
        elif old is None:
            self.schedule.wake()

    def _node_changed(self, old: NodeObject | None, new: NodeObject | None) -> None:
        if old is None and new is not None:
            self.schedule.wake()

    def _reportable(self) -> list[tuple[Capacity, NodeObject]]:
        """Return the NodeCapacities that belong to their current Node and that no other reporter has taken over."""
        found = []
        for capacity in self.capacities.store:
            node = self.nodes.store.by_name("", capacity.name)
            if node is not None and capacity.node_uid == node.metadata.uid and not self.writer.is_superseded(capacity):
                found.append((capacity, node))
        return found

    async def _tick(self, slots: frozenset[int] | None) -> None:
        """Report the nodes that are due in these time slots of the interval (None: all), and any never reported."""
        if self._is_cache_stale():
            return
        due = [
            (capacity, node)
            for capacity, node in self._reportable()
            if slots is None
            or slot_of(capacity.name, self.schedule.slots) in slots
            or not self.writer.knows(capacity.uid)
        ]
        if not due:
            return
        if self.settings.usage is UsageSource.METRICS and (slots is None or 0 in slots):
            # Read the node metrics only once per report interval, even if the nodes report at different times.
            await self._metrics.refresh()
        before = dict(self._failing)
        semaphore = asyncio.Semaphore(max(_MIN_CONCURRENT_WRITES, len(due) // _NODES_PER_CONCURRENT_WRITE))
        gap_seconds = (
            min(_GAP_SECONDS, self.settings.interval_seconds / self.schedule.slots / 4 / len(due)) if slots else 0
        )
        async with asyncio.TaskGroup() as tasks:
            for capacity, node in due:
                tasks.create_task(self._report(capacity, node_facts(node), semaphore))
                if gap_seconds:
                    await asyncio.sleep(gap_seconds)
        self._log_changes(before)

    async def _report(self, capacity: Capacity, node: NodeFacts, semaphore: asyncio.Semaphore) -> None:
        async with semaphore:
            try:
                outcome = await self.writer.write(capacity, lambda: self._body(node))
            except Exception as error:
                if not isinstance(error, SandberthError):
                    LOG.exception("Unexpected error while reporting node %s.", capacity.name)
                self.failed += 1
                self._failing[capacity.name] = _cause(error)
            else:
                self.written += outcome is WriteOutcome.WRITTEN
                self._failing.pop(capacity.name, None)

    def _body(self, node: NodeFacts) -> dict[str, Any]:
        """Return a node's current report. There is no await, so the Sandbox list and the totals are consistent."""
        snapshot = take_snapshot(self._pods_by_node.on(node.name))
        capacity = Resources(node.allocatable.cpu_millicores, node.allocatable.memory_bytes)
        used = None
        if self.settings.usage is UsageSource.METRICS:
            used = self._metrics.of(node.name)
        elif self.settings.usage is UsageSource.REQUESTS:
            used = snapshot.requested
        return report_body(snapshot, node.uid, capacity, used, interval_seconds=self.settings.interval_seconds)

    def _is_cache_stale(self) -> bool:
        """Return whether the cached pods are too old to report. A late report is better than a wrong one."""
        # The cache is stale if the API server has been silent for too long, or if listing Pods keeps failing. The
        # second check is needed because even an error response resets `seconds_since_activity`.
        age = max(self.pods.seconds_since_activity(), self.pods.seconds_without_list())
        if age > _SILENT_SECONDS:
            self._stale_cache.begin("silent", f"No reports: the stream of pods has been silent for {age:.0f} s.")
        else:
            self._stale_cache.end()
        return age > _SILENT_SECONDS

    def _log_changes(self, before: dict[str, str]) -> None:
        """Log the newly failing nodes and the recovered nodes, in one line each."""
        failed = [name for name in self._failing if name not in before]
        recovered = [name for name in before if name not in self._failing]
        if failed:
            LOG.warning("%s cannot be reported: %s", _names(failed), self._failing[failed[0]])
        if recovered:
            LOG.info("%s reported again.", _names(recovered))


def _cause(error: Exception) -> str:
    if isinstance(error, ApiError):
        return str(error)
    return f"no response ({error})" if isinstance(error, Unreachable) else repr(error)


def _names(nodes: list[str]) -> str:
    first = ", ".join(sorted(nodes)[:3])
    return f"{len(nodes)} nodes ({first}, ...)" if len(nodes) > 3 else first
