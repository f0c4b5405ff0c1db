"""Tests the API reporter on an in-memory cluster: which nodes it reports, their usage, and failed writes."""

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import msgspec
import pytest

from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import MERGE_PATCH, capacity_path, node_path, pod_path
from sandberth.reporter.api_source import ApiReporter
from sandberth.reporter.settings import ReporterSettings, ReportPhase, UsageSource
from sandberth.reporter.usage import NODE_METRICS_PATH

DEADLINE_SECONDS = 60.0
LONG = 3600.0


class ClusterFake(Client):
    """A client that serves lists, watches and report writes from memory."""

    def __init__(self) -> None:
        self.version = 100
        self.objects: dict[str, dict[str, dict[str, Any]]] = {pod_path(): {}, node_path(): {}, capacity_path(): {}}
        self.streams: dict[str, list[asyncio.Queue[bytes]]] = {path: [] for path in self.objects}
        self.metrics: bytes | ApiError = ApiError(404, "", "404 page not found")
        self.metrics_reads = 0
        # The fake API server fails NodeCapacity status writes for the nodes named in `broken`.
        self.broken: set[str] = set()
        self.slow: set[str] = set()
        self.withheld: set[str] = set()  # The fake API server fails list requests for the URL paths in `withheld`.
        self.at_once = self.most_at_once = 0
        self._written = asyncio.Event()

    def keep(self, path: str, item: dict[str, Any], *, deleted: bool = False) -> None:
        self.version += 1
        item["metadata"]["resourceVersion"] = str(self.version)
        if deleted:
            del self.objects[path][item["metadata"]["name"]]
        else:
            self.objects[path][item["metadata"]["name"]] = item
        line = msgspec.json.encode({"type": "DELETED" if deleted else "MODIFIED", "object": item})
        for stream in self.streams[path]:
            stream.put_nowait(line)

    def add_node(self, name: str, uid: str = "", *, owner: str = "") -> None:
        uid = uid or f"uid-{name}"
        status = {"allocatable": {"cpu": "8", "memory": "16Gi"}}
        self.keep(node_path(), {"metadata": {"name": name, "uid": uid}, "status": status})
        owners = [{"kind": "Node", "name": name, "uid": owner or uid}]
        self.keep(capacity_path(), {"metadata": {"name": name, "uid": f"nc-{uid}", "ownerReferences": owners}})

    def add_pod(self, name: str, node: str, cpu: str = "1") -> None:
        containers = [{"name": "main", "resources": {"requests": {"cpu": cpu, "memory": "1Gi"}}}]
        metadata = {"name": name, "namespace": "team", "uid": f"pod-{name}"}
        spec = {"nodeName": node, "containers": containers}
        self.keep(pod_path(), {"metadata": metadata, "spec": spec, "status": {"phase": "Running"}})

    def report(self, node: str) -> dict[str, Any] | None:
        report: dict[str, Any] | None = self.objects[capacity_path()][node].get("status", {}).get("report")
        return report

    def sequence(self, node: str) -> int:
        report = self.report(node)
        return 0 if report is None else int(report["sequence"])

    async def until_reported(self, node: str, sequence: int = 1) -> dict[str, Any]:
        async with asyncio.timeout(DEADLINE_SECONDS):
            while self.sequence(node) < sequence:
                self._written.clear()
                await self._written.wait()
        report = self.report(node)
        assert report is not None
        return report

    async def list(self, path: str, *_: Any, **__: Any) -> bytes:
        await asyncio.sleep(0)
        if path in self.withheld:
            raise ApiError(503, "ServiceUnavailable", "not now")
        if path == NODE_METRICS_PATH:
            self.metrics_reads += 1
            if isinstance(self.metrics, ApiError):
                raise self.metrics
            return self.metrics
        if path not in self.objects:
            return msgspec.json.encode(self.objects[capacity_path()][path.rpartition("/")[2]])
        items = list(self.objects[path].values())
        return msgspec.json.encode({"metadata": {"resourceVersion": str(self.version)}, "items": items})

    async def watch_lines(self, path: str, *_: Any, **__: Any) -> AsyncGenerator[bytes]:
        stream: asyncio.Queue[bytes] = asyncio.Queue()
        self.streams[path].append(stream)
        while True:
            yield await stream.get()

    async def send(self, method: str, path: str, **options: Any) -> Any:
        if method == "GET":
            return await self.list(path)
        name = path.split("/")[-2]
        self.at_once += 1
        self.most_at_once = max(self.most_at_once, self.at_once)
        await asyncio.sleep(0)
        self.at_once -= 1
        if name in self.broken:
            raise ApiError(503, "ServiceUnavailable", "broken")
        body = options["body"]
        report = body["status"]["report"] if options["content_type"] == MERGE_PATCH else body[-1]["value"]
        item = self.objects[capacity_path()][name]
        self.keep(capacity_path(), {**item, "metadata": dict(item["metadata"]), "status": {"report": report}})
        self._written.set()
        return b"{}"


@asynccontextmanager
async def running(
    cluster: ClusterFake,
    usage: UsageSource = UsageSource.NONE,
    interval: float = LONG,
    phase: ReportPhase = ReportPhase.SYNC,
) -> AsyncIterator[ApiReporter]:
    reporter = ApiReporter(cluster, ReporterSettings(interval, usage, phase))
    task = asyncio.create_task(reporter.run())
    try:
        yield reporter
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


@pytest.fixture
def cluster() -> ClusterFake:
    cluster = ClusterFake()
    cluster.add_node("node-1")
    cluster.add_node("node-2")
    return cluster


async def test_api_reporter_counts_each_pod_only_in_the_report_of_its_own_node(cluster: ClusterFake) -> None:
    cluster.add_pod("a", "node-1")
    cluster.add_pod("b", "node-2", cpu="3")
    cluster.add_pod("c", "a node that nobody knows")

    async with running(cluster):
        first = await cluster.until_reported("node-1")
        second = await cluster.until_reported("node-2")

    assert (first["allocated"]["cpu"], first["pods"], first["nodeUID"]) == ("1", 1, "uid-node-1")
    assert (second["allocated"]["cpu"], second["pods"], second["nodeUID"]) == ("3", 1, "uid-node-2")
    assert first["capacity"] == {"cpu": "8", "memory": "16Gi"}


async def test_api_reporter_writes_nothing_until_all_informers_are_synced(cluster: ClusterFake) -> None:
    cluster.withheld.add(pod_path())

    async with running(cluster) as reporter:
        async with asyncio.timeout(DEADLINE_SECONDS):
            await asyncio.gather(reporter.nodes.synced(), reporter.capacities.synced())
        assert not reporter.is_synced
        assert cluster.sequence("node-1") == 0
        cluster.add_pod("a", "node-1")
        cluster.withheld.clear()
        report = await cluster.until_reported("node-1")

    assert (report["sequence"], report["pods"]) == (1, 1)


async def test_api_reporter_reports_a_new_node_immediately(cluster: ClusterFake) -> None:
    async with running(cluster):
        await cluster.until_reported("node-2")
        cluster.add_node("node-3")
        await cluster.until_reported("node-3")

    assert cluster.sequence("node-1") == 1


async def test_reporter_does_not_write_to_a_nodecapacity_left_over_from_an_earlier_node_of_the_same_name(
    cluster: ClusterFake,
) -> None:
    cluster.add_node("node-3", "uid-new", owner="uid-old")

    async with running(cluster) as reporter:
        await cluster.until_reported("node-2")
        reporter.schedule.trigger()
        await cluster.until_reported("node-2", 2)
        assert cluster.report("node-3") is None
        cluster.keep(capacity_path(), cluster.objects[capacity_path()]["node-3"], deleted=True)
        cluster.add_node("node-3", "uid-newer")
        report = await cluster.until_reported("node-3")

    assert (report["nodeUID"], report["epoch"], report["sequence"]) == ("uid-newer", 1, 1)


async def test_failure_to_write_the_report_of_one_node_is_logged_once_and_does_not_block_other_nodes(
    cluster: ClusterFake, caplog: pytest.LogCaptureFixture
) -> None:
    cluster.broken.add("node-1")
    caplog.set_level(logging.INFO)

    async with running(cluster) as reporter:
        for sequence in (1, 2, 3):
            await cluster.until_reported("node-2", sequence)
            reporter.schedule.trigger()
        cluster.broken.clear()
        await cluster.until_reported("node-1")
        reporter.schedule.trigger()
        await cluster.until_reported("node-1", 2)

    told = [message for message in caplog.messages if "node-1" in message]
    assert len(told) == 2
    assert "cannot be reported" in told[0]
    assert "again" in told[1]


async def test_node_with_invalid_allocatable_cpu_is_reported_with_zero_cpu(cluster: ClusterFake) -> None:
    cluster.objects[node_path()]["node-1"]["status"]["allocatable"]["cpu"] = "-"

    async with running(cluster):
        report = await cluster.until_reported("node-1")

    assert report["capacity"]["cpu"] == "0"


async def test_api_reporter_has_at_most_sixteen_concurrent_writes(cluster: ClusterFake) -> None:
    for number in range(3, 60):
        cluster.add_node(f"node-{number}")

    async with running(cluster):
        await cluster.until_reported("node-59")

    assert 1 < cluster.most_at_once <= 16


@pytest.mark.parametrize(("slots", "most_at_once"), [(None, 4), (frozenset({0}), 1)], ids=["first", "regular"])
async def test_api_reporter_writes_its_first_reports_concurrently_and_later_reports_sequentially(
    cluster: ClusterFake, slots, most_at_once
) -> None:
    for number in range(3, 9):
        cluster.add_node(f"node-{number}")

    async with running(cluster) as reporter:
        await cluster.until_reported("node-8")
        await asyncio.sleep(0.01)
        cluster.most_at_once = 0
        await reporter._tick(slots)

    assert cluster.most_at_once == most_at_once


async def test_api_reporter_can_be_configured_to_report_pod_resource_requests_as_usage(cluster: ClusterFake) -> None:
    cluster.add_pod("a", "node-1", cpu="250m")

    async with running(cluster, UsageSource.REQUESTS):
        report = await cluster.until_reported("node-1")

    assert report["used"] == report["requested"] == {"cpu": "250m", "memory": "1Gi"}


async def test_api_reporter_does_not_read_metrics_if_usage_is_disabled(cluster: ClusterFake) -> None:
    async with running(cluster, UsageSource.NONE):
        report = await cluster.until_reported("node-1")

    assert report.get("used") is None
    assert cluster.metrics_reads == 0


async def test_api_reporter_lists_node_metrics_once_per_interval_whether_or_not_metrics_server_works(
    cluster: ClusterFake, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    usage = {"cpu": "123456789n", "memory": "1024Ki"}

    async with running(cluster, UsageSource.METRICS) as reporter:
        absent = await cluster.until_reported("node-1")
        reporter.schedule.trigger()
        await cluster.until_reported("node-2", 2)
        cluster.metrics = msgspec.json.encode({"items": [{"metadata": {"name": "node-1"}, "usage": usage}]})
        reporter.schedule.trigger()
        present = await cluster.until_reported("node-1", 3)
        unlisted = await cluster.until_reported("node-2", 3)
        cluster.metrics = ApiError(503, "ServiceUnavailable", "metrics-server is starting")
        reporter.schedule.trigger()
        lost = await cluster.until_reported("node-1", 4)

    assert absent.get("used") is None
    assert present["used"] == {"cpu": "124m", "memory": "1Mi"}
    assert unlisted.get("used") is None
    assert lost.get("used") is None
    assert cluster.metrics_reads == 4
    told = [message for message in caplog.messages if "metrics.k8s.io" in message]
    assert [("not served" in line, "fails" in line) for line in told] == [(True, False), (False, False), (False, True)]


async def test_api_reporter_reports_every_node_repeatedly_with_a_staggered_schedule(cluster: ClusterFake) -> None:
    async with running(cluster, interval=0.2, phase=ReportPhase.STAGGERED):
        for node in ("node-1", "node-2"):
            await cluster.until_reported(node, 3)


@pytest.mark.parametrize("how", ["seconds_since_activity", "seconds_without_list"])
async def test_api_reporter_pauses_reports_while_its_pod_cache_is_stale(
    cluster: ClusterFake, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    async with running(cluster) as reporter:
        await cluster.until_reported("node-2")
        monkeypatch.setattr(reporter.pods, how, lambda: 1000.0)
        reporter.schedule.trigger()
        async with asyncio.timeout(DEADLINE_SECONDS):
            while not reporter._stale_cache.cause:  # noqa: ASYNC110 - There is no event to wait for.
                await asyncio.sleep(0)
        assert cluster.sequence("node-1") == 1
        monkeypatch.undo()
        reporter.schedule.trigger()
        await cluster.until_reported("node-1", 2)
