"""Measures 1,000 nodes and 10,000 Sandboxes on a local cluster: `python -m tests.scale.scale`.

It prints memory use, restart time, and latency while all nodes report. It checks no limits, because the results depend
on the machine. kwok simulates the kubelets, so only the control path is measured. The cluster is removed at the end.
"""

import argparse
import asyncio
import statistics
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from itertools import count

from sandberth.core.errors import SandberthError
from sandberth.kube import names
from sandberth.kube.api.client import Client
from sandberth.kube.api.informer import Informer
from sandberth.kube.api.kubeconfig import cluster_access
from sandberth.kube.api.paths import path_of, pod_path, sandbox_path
from sandberth.kube.api.store import Store
from sandberth.kube.resources.pods import PodFacts, decode_pod
from sandberth.lab.bench.processes import cpu_seconds, resident_bytes
from sandberth.lab.burst.localcluster import ClusterPlan, start_cluster
from sandberth.lab.cluster import services
from sandberth.lab.cluster.display import display_for_stderr
from sandberth.lab.cluster.local import LocalCluster
from sandberth.lab.cluster.running import programs_of_cluster

NAMESPACE = "scale"
CREATES_AT_ONCE = 50
# The operator returns freed memory to the OS once a minute, so wait longer before measuring its memory.
REST_SECONDS = 75.0
STORMS = 3
SINGLES_PER_STORM = 20
TIMEOUT_SECONDS = 600.0
MIB = 2**20


class Workload:
    """Creates Sandboxes as a user would, and watches their Pods."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.pods: Store[PodFacts] = Store()
        self._numbers = count()
        self._bound: dict[str, asyncio.Event] = {}
        self.pods.subscribe(self._changed)

    def _changed(self, _: PodFacts | None, new: PodFacts | None) -> None:
        if new is not None and new.node_name and new.name in self._bound:
            self._bound[new.name].set()

    async def create(self) -> str:
        """Create a Sandbox; return its name."""
        name = f"box-{next(self._numbers)}"
        spec = {"image": "registry.k8s.io/pause:3.10", "resources": {"cpu": "1", "memory": "1Gi"}}
        metadata = {"name": name, "namespace": NAMESPACE}
        body = {"apiVersion": names.API_VERSION, "kind": names.SANDBOX_KIND, "metadata": metadata, "spec": spec}
        self._bound[name] = asyncio.Event()
        await self.client.post(sandbox_path(NAMESPACE), body)
        return name

    async def bound(self, name: str) -> None:
        """Wait until the Pod with this name is bound to a node."""
        await asyncio.wait_for(self._bound[name].wait(), TIMEOUT_SECONDS)

    def running(self) -> int:
        """Return how many Pods run."""
        return sum(pod.phase == "Running" for pod in self.pods)

    async def fill(self, many: int) -> None:
        """Create many Sandboxes, and return when all their Pods run."""
        numbers = iter(range(many))

        async def some() -> None:
            for _ in numbers:
                await self.create()

        await asyncio.gather(*(some() for _ in range(CREATES_AT_ONCE)))
        await until(lambda: self.running() >= many)


async def until(predicate: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not predicate():
        if time.monotonic() > deadline:
            raise TimeoutError(f"not within {TIMEOUT_SECONDS:.0f} s")
        await asyncio.sleep(0.1)


async def peak(pid: int, into: list[int]) -> None:
    """Sample a process's memory until cancelled."""
    while True:
        into += resident_bytes({"it": pid}).values()
        await asyncio.sleep(0.5)


def print_result(what: str, value: str) -> None:
    print(f"{what:<58}{value}", flush=True)


async def steady(cluster: LocalCluster) -> None:
    """Print the programs' resource use while the only activity is node reports."""
    programs = programs_of_cluster(cluster.server)
    used = cpu_seconds(programs)
    await asyncio.sleep(REST_SECONDS)
    after, memory = cpu_seconds(programs), resident_bytes(programs)
    for name in sorted(after):
        share = (after[name] - used.get(name, 0)) / REST_SECONDS
        print_result(f"at rest, {name}", f"{memory[name] / MIB:.0f} MiB, {share:.1%} of a core")


async def restart(cluster: LocalCluster, workload: Workload) -> None:
    """Print how long a restarted operator takes to place its first Sandbox."""
    await asyncio.to_thread(services.stop, cluster, services.OPERATOR)
    name = await workload.create()
    began = time.monotonic()
    starting = asyncio.create_task(asyncio.to_thread(services.start_operator, cluster))
    await workload.bound(name)
    print_result("operator restart, until the first placement", f"{time.monotonic() - began:.1f} s")
    await starting


async def storm(cluster: LocalCluster, workload: Workload) -> None:
    """Print how long single Sandboxes take to be placed while all nodes report."""
    took = []
    for _ in range(STORMS):
        await asyncio.sleep(5)
        await asyncio.to_thread(services.report_now, cluster)
        for _ in range(SINGLES_PER_STORM):
            name = await workload.create()
            began = time.monotonic()
            await workload.bound(name)
            took.append((time.monotonic() - began) * 1000)
    print_result("created to bound while all nodes report, p50", f"{statistics.median(took):.1f} ms")
    print_result("the longest of them", f"{max(took):.1f} ms")


async def measure(cluster: LocalCluster, many: int) -> None:
    async with Client(cluster_access(cluster.kubeconfig)) as client:
        workload = Workload(client)
        namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}}
        await client.post(path_of("", "v1", "namespaces"), namespace)
        informer = Informer(client, pod_path(NAMESPACE), workload.pods, decode_pod)
        watching = asyncio.create_task(informer.run())
        seen: list[int] = []
        sampling = asyncio.create_task(peak(programs_of_cluster(cluster.server)[services.OPERATOR], seen))
        began = time.monotonic()
        await workload.fill(many)
        seconds = time.monotonic() - began
        print_result(f"{many:,} Sandboxes until all run", f"{seconds:.0f} s, {many / seconds:.0f} a second")
        await steady(cluster)
        print_result("operator, largest memory", f"{max(seen) / MIB:.0f} MiB")
        sampling.cancel()
        await restart(cluster, workload)
        seen.clear()
        sampling = asyncio.create_task(peak(programs_of_cluster(cluster.server)[services.OPERATOR], seen))
        await storm(cluster, workload)
        await steady(cluster)
        print_result("operator, largest memory after the restart", f"{max(seen) / MIB:.0f} MiB")
        sampling.cancel()
        began = time.monotonic()
        async with asyncio.timeout(TIMEOUT_SECONDS):
            # Repeat the collection delete, because the API server aborts it after a minute even if Sandboxes remain.
            while len(workload.pods):
                with suppress(SandberthError):
                    await client.send("DELETE", sandbox_path(NAMESPACE), timeout_seconds=TIMEOUT_SECONDS)
                await asyncio.sleep(1)
        print_result("all deleted, until the last Pod is gone", f"{time.monotonic() - began:.0f} s")
        watching.cancel()
        with suppress(asyncio.CancelledError):
            await watching


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--sandboxes", type=int, default=10_000)
    given = parser.parse_args()
    with ExitStack() as cleanup:
        cluster = start_cluster(ClusterPlan("scale", given.nodes), display_for_stderr(), cleanup)
        asyncio.run(measure(cluster, given.sandboxes))
    return 0


if __name__ == "__main__":
    sys.exit(main())
