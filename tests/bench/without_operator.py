"""Measures what a burst costs without any operator: `python -m tests.bench.without_operator`.

On a temporary local cluster, this process sends only the requests that any operator must send for a Sandbox: one to
create a bound Pod, and one to write the status once it runs. Comparing that with plain Pods through kube-scheduler
shows the best that an operator could achieve on this machine. The variants run in turn, and medians are printed.
"""

import argparse
import asyncio
import statistics
import sys
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, fields
from typing import Any

from sandberth.core.errors import SandberthError
from sandberth.kube.api.client import Client
from sandberth.kube.api.informer import Informer
from sandberth.kube.api.kubeconfig import cluster_access
from sandberth.kube.api.paths import path_of, pod_path
from sandberth.kube.api.store import Store
from sandberth.kube.names import SANDBOX_KIND
from sandberth.kube.resources.pods import PodFacts, decode_pod
from sandberth.lab.cluster.local import LocalCluster
from tests.bench.bare_cluster import bare_cluster
from tests.bench.request_cost import SERVER, SPEC, STATUS, Meter, crd_of

NODES = 100
# PLACEMENTS is the operator's limit on concurrent Pod creations, and STATUSES is its limit on concurrent status writes.
PLACEMENTS, STATUSES = 48, 24
REQUESTS = {"requests": {"cpu": "1", "memory": "1Gi"}}
POD = {"containers": [{"name": "main", "image": "registry.k8s.io/pause:3.10", "resources": REQUESTS}]}
LONGEST_SECONDS = 300
UNCHECKED = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}


@dataclass(frozen=True)
class Variant:
    """One way to create Pods: through a custom resource in `group`, or as plain Pods if `group` is None."""

    name: str
    group: str | None
    status: Mapping[str, Any]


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


class Burst:
    """Creates a burst of Pods in a separate namespace, and measures it."""

    def __init__(self, client: Client, variant: Variant, namespace: str, count: int, at_once: int) -> None:
        self._client = client
        self._at_once = at_once
        self._variant = variant
        self._namespace = namespace
        self._count = count
        self._made: dict[str, Mapping[str, Any]] = {}  # Maps each custom resource's name to its metadata.
        self._to_create: asyncio.Queue[str] = asyncio.Queue()
        self._to_place: asyncio.Queue[str] = asyncio.Queue()
        self._to_update: asyncio.Queue[str] = asyncio.Queue()
        self._created_s: dict[str, float] = {}
        self._bound_s: dict[str, float] = {}
        self._running_s: dict[str, float] = {}
        self._written_s: dict[str, float] = {}
        self._unwritten = count
        self._done = asyncio.Event()

    async def run(self, meter: Meter) -> Results:
        await self._client.post(path_of("", "v1", "namespaces"), {"metadata": {"name": self._namespace}})
        store: Store[PodFacts] = Store()
        store.subscribe(self._pod_changed)
        informer = Informer(self._client, pod_path(self._namespace), store, decode_pod)
        following = asyncio.create_task(informer.run())
        await informer.synced()
        for number in range(self._count):
            self._to_create.put_nowait(f"box-{number}")
        began_s, before_ms = time.monotonic(), meter.read()
        lanes = [
            (self._at_once, self._to_create, self._create),
            (PLACEMENTS, self._to_place, self._place),
            (STATUSES, self._to_update, self._write_status),
        ]
        workers = [asyncio.create_task(_work(queue, step)) for many, queue, step in lanes for _ in range(many)]
        async with asyncio.timeout(LONGEST_SECONDS):
            await self._done.wait()
        server_ms = meter.read() - before_ms
        for task in (following, *workers):
            task.cancel()
        await self._remove()
        return Results(
            self._count / (max(self._bound_s.values()) - began_s),
            server_ms / self._count,
            _p99(self._created_s, self._bound_s),
            _p99(self._running_s, self._written_s),
        )

    def _path(self, name: str = "", subresource: str = "") -> str:
        group = self._variant.group or ""
        return path_of(group, "v1alpha1", "sandboxes", namespace=self._namespace, name=name, subresource=subresource)

    async def _create(self, name: str) -> None:
        if self._variant.group is None:
            await self._client.post(pod_path(self._namespace), {"metadata": {"name": name}, "spec": POD})
            self._created_s[name] = time.monotonic()
            return
        head = {"apiVersion": f"{self._variant.group}/v1alpha1", "kind": SANDBOX_KIND}
        made = await self._client.post(self._path(), {**head, "metadata": {"name": name}, "spec": SPEC})
        self._created_s[name] = time.monotonic()
        self._made[name] = made["metadata"]
        self._to_place.put_nowait(name)

    async def _place(self, name: str) -> None:
        owner = {"apiVersion": f"{self._variant.group}/v1alpha1", "kind": SANDBOX_KIND, "controller": True}
        owner |= {"name": name, "uid": self._made[name]["uid"]}
        node = f"node-{int(name.partition('-')[2]) % NODES}"
        metadata = {"name": name, "ownerReferences": [owner]}
        await self._client.post(pod_path(self._namespace), {"metadata": metadata, "spec": {**POD, "nodeName": node}})

    def _pod_changed(self, _: PodFacts | None, pod: PodFacts | None) -> None:
        if pod is None:
            return
        if pod.node_name:
            self._bound_s.setdefault(pod.name, time.monotonic())
        if pod.phase == "Running" and pod.name not in self._running_s:
            self._running_s[pod.name] = time.monotonic()
            self._to_update.put_nowait(pod.name)

    async def _write_status(self, name: str) -> None:
        if self._variant.group is not None:
            head = {"apiVersion": f"{self._variant.group}/v1alpha1", "kind": SANDBOX_KIND}
            metadata = {key: self._made[name][key] for key in ("name", "namespace", "resourceVersion")}
            body = {**head, "metadata": metadata, "status": self._variant.status}
            await self._client.put(self._path(name, "status"), body, {"fieldValidation": "Ignore"})
        self._written_s[name] = time.monotonic()
        self._unwritten -= 1
        if not self._unwritten:
            self._done.set()

    async def _remove(self) -> None:
        if self._variant.group is not None:
            await self._client.request("DELETE", self._path())
        await self._client.request("DELETE", pod_path(self._namespace), body={"gracePeriodSeconds": 0})
        while (await self._client.get(pod_path(self._namespace), {"limit": 1}))["items"]:  # noqa: ASYNC110
            await asyncio.sleep(0.5)


def _p99(begun_s: Mapping[str, float], ended_s: Mapping[str, float]) -> float:
    return sorted(ended_s[name] - began_s for name, began_s in begun_s.items())[99 * len(begun_s) // 100 - 1]


async def _work(queue: asyncio.Queue[str], step: Callable[[str], Awaitable[None]]) -> None:
    while True:
        await step(await queue.get())


async def measure(cluster: LocalCluster, repeats: int, count: int, at_once: int) -> dict[str, list[Results]]:
    """Return the results of every burst, by variant."""
    found: dict[str, list[Results]] = {variant.name: [] for variant in VARIANTS}
    async with Client(cluster_access(cluster.kubeconfig), connections=200) as client:
        meter = Meter(cluster.pids[SERVER])
        for number, variant in enumerate(VARIANTS):  # Warm up, because the first bursts on a new API server are slower.
            await Burst(client, variant, f"warm-up-{number}", count // 4, at_once).run(meter)
        for repeat in range(repeats):
            for number, variant in enumerate(VARIANTS if repeat % 2 else VARIANTS[::-1]):
                burst = Burst(client, variant, f"burst-{repeat}-{number}", count, at_once)
                found[variant.name].append(await burst.run(meter))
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
