"""Observes keep-alive from the API server's side: in the stored Sandboxes, and in its metrics."""

import asyncio
import json
import statistics
import time
from datetime import datetime
from typing import NamedTuple

from sandberth.kube.api.client import Client
from sandberth.kube.api.listing import list_objects
from sandberth.kube.api.paths import sandbox_path
from sandberth.lab.bench.apirequests import WRITES, Requests, request_counts
from sandberth.lab.cluster.local import LocalCluster
from tests.long.scale.holder import PREFIX
from tests.long.scale.testbed import NAMESPACE

POLL_SECONDS = 10.0  # Listing thousands of Sandboxes more often would slow down the API server that is measured.


class HeldSandbox(NamedTuple):
    generation: int  # Each renewal raises it by one.
    observed_generation: int
    shutdown_time: datetime
    phase: str


Snapshot = dict[str, HeldSandbox]  # By UID.


class WriteRates(NamedTuple):
    spec_per_second: float
    status_per_second: float


async def take_snapshot(admin: Client) -> Snapshot:
    """Return the client's Sandboxes, without those that are marked for deletion."""
    snapshot = {}
    for each in await list_objects(admin, sandbox_path(NAMESPACE)):
        metadata = each["metadata"]
        if "deletionTimestamp" in metadata or not metadata["name"].startswith(PREFIX):
            continue
        status = each.get("status", {})
        snapshot[metadata["uid"]] = HeldSandbox(
            generation=metadata["generation"],
            observed_generation=status.get("observedGeneration", 0),
            shutdown_time=datetime.fromisoformat(each["spec"]["lifetime"]["shutdownTime"]),
            phase=status.get("phase", ""),
        )
    return snapshot


async def has_sandbox_been_created(admin: Client) -> bool:
    """Return whether the client has created a Sandbox."""
    page = await admin.list(sandbox_path(NAMESPACE), {"limit": 1}, timeout_seconds=None)
    return bool(json.loads(page)["items"])


async def wait_until_renewed(admin: Client, before: Snapshot) -> Snapshot:
    """Return a snapshot in which every remaining Sandbox has been renewed since `before`.

    The operator must have seen that renewal too. Until then, the phase may date from before an outage.
    """
    while True:
        await asyncio.sleep(POLL_SECONDS)
        now = await take_snapshot(admin)
        if all(each.observed_generation > before[uid].generation for uid, each in now.items()):
            return now


def median_interval_seconds(before: Snapshot, after: Snapshot) -> float:
    """Return the time between two renewals of a Sandbox."""
    intervals = []
    for uid, each in after.items():
        postponed_by = each.shutdown_time - before[uid].shutdown_time
        renewals = each.generation - before[uid].generation
        intervals.append(postponed_by.total_seconds() / renewals)
    return statistics.median(intervals)


async def measure_writes(cluster: LocalCluster, seconds: float) -> WriteRates:
    """Count the requests that write Sandboxes for this long, including failed ones."""
    began = time.monotonic()
    before = await asyncio.to_thread(_scrape, cluster)
    await asyncio.sleep(began + seconds - time.monotonic())
    requests = await asyncio.to_thread(_scrape, cluster) - before
    spec_writes = sum(requests[verb, "sandboxes"] for verb in WRITES)
    status_writes = sum(requests[verb, "sandboxes/status"] for verb in WRITES)
    return WriteRates(spec_writes / seconds, status_writes / seconds)


def _scrape(cluster: LocalCluster) -> Requests:
    with cluster.api() as api:
        return request_counts(api.get("/metrics"))
