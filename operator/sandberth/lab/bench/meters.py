"""Measures process CPU and memory, API server requests, and the load generator's event loop lag."""

import asyncio
import itertools
import os
import time
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress

from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.lab.bench import processes
from sandberth.lab.bench.apirequests import Requests, gauge, request_counts
from sandberth.lab.bench.summary import MeterReading
from sandberth.lab.cluster import services
from sandberth.lab.cluster.errors import ClusterError
from sandberth.lab.cluster.local import LocalCluster
from sandberth.lab.cluster.running import cluster_at
from sandberth.lab.statistics import percentile

API_SERVER = "kube-apiserver"
_POLL_SECONDS = 0.05
_POLLS_PER_SAMPLE = 10


class Meters:
    """Measures the resource use of processes and the API request counts during one benchmark run.

    `pids` are local processes. If the API server is not among them, its own metrics are used.
    """

    def __init__(self, client: Client, pids: Mapping[str, int], *, scrape: bool) -> None:
        self.rss_bytes: dict[str, int] = {}
        self._client = client
        self._pids = {**pids, processes.OURSELVES: os.getpid()}
        self._scrape = scrape
        self._late: list[float] = []

    def cpu(self) -> MeterReading:
        """Return the CPU times of the local processes, without scraping the API server's metrics."""
        return MeterReading(processes.cpu_seconds(self._pids))

    async def begin(self, sent: Counter[tuple[str, str]]) -> MeterReading:
        """Measure at the start of a run. CPU times are read after the metrics scrape, to exclude its cost."""
        requests, cpu = await self._requests()
        reconciles = await self._reconciles()
        return MeterReading({**processes.cpu_seconds(self._pids), **cpu}, requests, Requests(sent), reconciles)

    async def end(self, sent: Counter[tuple[str, str]]) -> MeterReading:
        """Measure at the end of a run. CPU times are read before the metrics scrape, to exclude its cost."""
        local = processes.cpu_seconds(self._pids)
        requests, cpu = await self._requests()
        return MeterReading({**local, **cpu}, requests, Requests(sent), await self._reconciles())

    def lateness(self) -> dict[str, float]:
        """Return the event loop lag in seconds, which limits the timing accuracy."""
        if not self._late:
            return {}
        return {"loop_late_p99": percentile(self._late, 0.99), "loop_late_max": max(self._late)}

    async def _requests(self) -> tuple[Requests | None, dict[str, float]]:
        """Return the API server's counters and, if it is not a local process, the CPU time that it reports."""
        if not self._scrape:
            return None, {}
        text = (await self._client.send("GET", "/metrics", accept="text/plain")).decode()
        seconds = gauge(text, "process_cpu_seconds_total")
        cpu = {} if API_SERVER in self._pids or seconds is None else {API_SERVER: seconds}
        return request_counts(text), cpu

    async def _reconciles(self) -> float | None:
        """Return the operator's count, which is within reach only on a local cluster."""
        if self._scrape and services.OPERATOR in self._pids and (found := cluster_at(self._client.access.server)):
            with suppress(ClusterError):
                _, text = await asyncio.to_thread(services.get, LocalCluster(found[0]), services.OPERATOR, "/metrics")
                return gauge(text, "sandberth_reconciles_total")
        return None

    async def sample(self) -> None:
        """Sample peak memory and event loop lag until cancelled."""
        for poll in itertools.count():
            if poll % _POLLS_PER_SAMPLE == 0:
                for name, size in processes.resident_bytes(self._pids).items():
                    self.rss_bytes[name] = max(size, self.rss_bytes.get(name, 0))
            due = time.monotonic() + _POLL_SECONDS
            await asyncio.sleep(_POLL_SECONDS)
            self._late.append(max(0.0, time.monotonic() - due))


async def scrape_error(client: Client) -> str:
    """Return the reason why the API server's metrics cannot be read, or an empty string if they can."""
    try:
        await client.send("GET", "/metrics", accept="text/plain")
    except ApiError as error:
        return f"{error.status} {error.reason}".strip()
    return ""
