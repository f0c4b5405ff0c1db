"""Measures what a burst costs without any operator: `python -m tests.bench.without_operator`.

On a temporary local cluster, this process sends only the requests that any operator must send for a Sandbox: one to
create a bound Pod, and one to write the status once it runs. Comparing that with plain Pods through kube-scheduler
shows the best that an operator could achieve on this machine. The variants run in turn, and medians are printed.
"""

import argparse
import asyncio
import statistics
import sys
from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any

from sandberth.core.errors import SandberthError
from sandberth.kube.api.client import Client
from sandberth.kube.api.kubeconfig import cluster_access
from sandberth.kube.names import SANDBOX_KIND
from sandberth.lab.burst.burst import Burst, open_burst
from sandberth.lab.burst.milestones import Milestones
from sandberth.lab.burst.namespaces import create_namespace
from sandberth.lab.burst.resources import PODS, Body, Resource, pod, sandbox
from sandberth.lab.cluster.errors import ClusterError
from sandberth.lab.cluster.local import LocalCluster
from sandberth.lab.statistics import percentile
from tests.bench.bare_cluster import bare_cluster
from tests.bench.request_cost import SERVER, SPEC, STATUS, Meter, crd_of

NODES = 100
# PLACEMENTS is the operator's limit on concurrent Pod creations, and STATUSES is its limit on concurrent status writes.
PLACEMENTS = 48
STATUSES = 24
REQUESTS = {"requests": {"cpu": "1", "memory": "1Gi"}}
POD = {"containers": [{"name": "main", "image": "registry.k8s.io/pause:3.10", "resources": REQUESTS}]}
MAX_SECONDS = 300
UNCHECKED = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}


@dataclass(frozen=True)
class Variant:
    """One way to create Pods: through a custom resource in `group`, or as plain Pods if `group` is None."""

    name: str
    group: str | None
    status: Mapping[str, Any]

    @property
    def resource(self) -> Resource:
        return Resource(self.group, "v1alpha1", "sandboxes") if self.group else PODS

    @property
    def head(self) -> Body:
        return {"apiVersion": f"{self.group}/v1alpha1", "kind": SANDBOX_KIND}

    def manifest(self, name: str) -> Body:
        return sandbox(name, SPEC) | self.head if self.group else pod(name, POD)


VARIANTS = (
    Variant("plain Pods", None, {}),
    Variant("Sandboxes", "shipped.sandberth.test", STATUS),
    Variant("Sandboxes without a schema, and a status of one field", "open.sandberth.test", {"phase": "Running"}),
)


@dataclass(frozen=True)
class Results:
    """The results of one burst: Pods bound per second, and API server CPU until all run and have their status.

    The latencies are 99th percentiles: from a create's response until the Pod is seen bound, and from seeing a Running
    Pod until its Sandbox's status is stored.
    """

    bound_per_second: float
    server_ms: float
    bound_after_s: float
    status_after_s: float


def crds() -> list[dict[str, Any]]:
    shipped, unchecked = (crd_of(variant.group) for variant in VARIANTS if variant.group)
    schema = unchecked["spec"]["versions"][0]["schema"]["openAPIV3Schema"]
    schema["properties"] = {"spec": dict(UNCHECKED), "status": {**UNCHECKED, "x-kubernetes-map-type": "atomic"}}
    return [shipped, unchecked]


class StandIn:
    """Sends the requests of an operator for the objects of a burst. Plain Pods need none."""

    def __init__(self, burst: Burst, variant: Variant, tasks: asyncio.TaskGroup) -> None:
        self.status_seconds: list[float] = []
        self._burst = burst
        self._variant = variant
        self._tasks = tasks
        self._client = burst.watches.client
        self._namespace = burst.watches.namespace
        self._placements = asyncio.Semaphore(PLACEMENTS)
        self._statuses = asyncio.Semaphore(STATUSES)
        self._created: set[str] = set()
        self._running: set[str] = set()
        burst.recorder.listeners.append(self._changed)

    def _changed(self, record: Milestones) -> None:
        if self._variant.group and record.created is not None and record.name not in self._created:
            self._created.add(record.name)
            self._tasks.create_task(self._place(record))
        if record.running is not None and record.name not in self._running:
            self._running.add(record.name)
            self._tasks.create_task(self._write_status(record))

    async def _place(self, record: Milestones) -> None:
        owner = {**self._variant.head, "controller": True, "name": record.name, "uid": record.uid}
        node = f"node-{int(record.name.partition('-')[2]) % NODES}"
        body = {"metadata": {"name": record.name, "ownerReferences": [owner]}, "spec": {**POD, "nodeName": node}}
        async with self._placements:
            await self._client.post(PODS.path(self._namespace), body)

    async def _write_status(self, record: Milestones) -> None:
        if self._variant.group:
            metadata = {"name": record.name, "resourceVersion": str(record.created_version)}
            body = {**self._variant.head, "metadata": metadata, "status": self._variant.status}
            path = f"{self._variant.resource.path(self._namespace, record.name)}/status"
            async with self._statuses:
                await self._client.put(path, body, {"fieldValidation": "Ignore"})
        self.status_seconds.append(self._burst.now() - record.running)


async def run(client: Client, meter: Meter, variant: Variant, namespace: str, count: int, *, at_once: int) -> Results:
    await create_namespace(client, namespace)
    async with open_burst(client, namespace, variant.resource, variant.manifest) as burst:
        before_ms = meter.read()
        async with asyncio.TaskGroup() as tasks:
            operator = StandIn(burst, variant, tasks)
            await burst.create_all([burst.add(f"box-{number}") for number in range(count)], at_once)
            await burst.require(burst.is_settled, MAX_SECONDS, "all Pods run")
        server_ms = meter.read() - before_ms
        # The garbage collector is slow to notice a new CRD.
        await client.send("DELETE", PODS.path(namespace), body={"gracePeriodSeconds": 0})
        if await burst.delete_all():
            raise ClusterError(f"the Pods of namespace {namespace} are not gone")
    return Results(
        count / max(record.placed for record in burst.records),
        server_ms / count,
        percentile((record.between("created", "placed") for record in burst.records), 0.99),
        percentile(operator.status_seconds, 0.99),
    )


async def measure(cluster: LocalCluster, repeats: int, count: int, at_once: int) -> dict[str, list[Results]]:
    """Return the results of every burst, by variant."""
    found: dict[str, list[Results]] = {variant.name: [] for variant in VARIANTS}
    async with Client(cluster_access(cluster.kubeconfig), connections=200) as client:
        meter = Meter(cluster.pids[SERVER])
        for number, variant in enumerate(VARIANTS):  # Warm up, because the first bursts on a new API server are slower.
            await run(client, meter, variant, f"warm-up-{number}", count // 4, at_once=at_once)
        for repeat in range(repeats):
            for number, variant in enumerate(VARIANTS if repeat % 2 else VARIANTS[::-1]):
                found[variant.name].append(
                    await run(client, meter, variant, f"burst-{repeat}-{number}", count, at_once=at_once)
                )
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--count", type=int, default=600)
    parser.add_argument("--at-once", type=int, default=50, help="creates under way at once")
    options = parser.parse_args()
    try:
        with bare_cluster("without-operator", crds(), nodes=NODES, scheduler=True) as cluster:
            found = asyncio.run(measure(cluster, options.repeats, options.count, options.at_once))
    except SandberthError as error:
        sys.exit(f"without_operator: {error}")
    for name, bursts in found.items():
        bound, server, bound_after, status_after = (
            statistics.median(getattr(each, field.name) for each in bursts) for field in fields(Results)
        )
        print(
            f"{name:52} {bound:4.0f} bound a second, {server:5.1f} ms of the API server each; "
            f"99 of 100 bound after {bound_after:5.2f} s, status written after {status_after:5.2f} s"
        )


if __name__ == "__main__":
    main()
