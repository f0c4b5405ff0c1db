"""Compares placement by Sandberth and by kube-scheduler on one local cluster: `make bench-placement`.

Each case runs for three contenders: Sandboxes, Pods with `schedulerName: sandberth` (scored Pods), and plain Pods of
the default kube-scheduler. All their Pods have the same requests. The exit code is 1 if a limit is missed, and 2 if the
benchmark could not finish.
"""

import argparse
import asyncio
import json
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

from sandberth.cli.common.outcome import interruptible
from sandberth.cli.inspection.analysis.scorerecords import ask_local_process
from sandberth.core.errors import SandberthError
from sandberth.core.quantity import format_bytes, format_cpu
from sandberth.core.resources import Resources
from sandberth.kube import names
from sandberth.kube.api.client import Client
from sandberth.kube.api.informer import Informer
from sandberth.kube.api.kubeconfig import cluster_access
from sandberth.kube.api.listing import list_objects
from sandberth.kube.api.paths import capacity_path, node_path
from sandberth.kube.api.store import Store
from sandberth.kube.resources.pods import PodFacts, decode_pod
from sandberth.lab.bench import namespaces
from sandberth.lab.bench.errors import BenchError
from sandberth.lab.bench.parameters import SANDBOX_TARGET, SCORED_POD_TARGET
from sandberth.lab.bench.target import PODS, SANDBOXES
from sandberth.lab.burst.background import simulate_background
from sandberth.lab.burst.tasks import in_background
from sandberth.lab.cluster import services
from sandberth.lab.cluster.display import Display, display_for_stderr
from sandberth.lab.cluster.interrupts import undisturbed
from sandberth.lab.cluster.local import LocalCluster
from tests.bench import scorecard_cases as cases
from tests.bench.scorecard_cases import CASES, NODES, Start, Workload
from tests.bench.scorecard_table import CONTENDERS, Results, table, verdicts

NAMESPACE = "placement"
TIMEOUT_SECONDS = 180.0
POLL_SECONDS = 0.1
# The operator and the schedulers that it is compared with need time to see changed Nodes and node reports.
SETTLE_SECONDS = 1.0
# The benchmark pauses its deletion and replacement of Pods while MOST_UNSTARTED new Pods are waiting to start.
# Otherwise a slow machine would delete Pods faster than it starts them.
MOST_UNSTARTED = 10


def manifest(contender: str, name: str, start: Start) -> dict[str, Any]:
    """Return a Sandbox, or a plain Pod with the requests and limits that the Sandbox's Pod would have."""
    size = {"cpu": format_cpu(start.cpu_millicores), "memory": format_bytes(start.memory_bytes)}
    spec: dict[str, Any]
    if contender == SANDBOX_TARGET:
        spec = {"image": start.image, "resources": size}
        return {"apiVersion": names.API_VERSION, "kind": names.SANDBOX_KIND, "metadata": {"name": name}, "spec": spec}
    resources = {"requests": size | {"cpu": format_cpu(start.requested_millicores)}, "limits": size}
    containers = [{"name": "main", "image": start.image, "resources": resources}]
    spec = {"containers": containers, "restartPolicy": "Never", "automountServiceAccountToken": False}
    if contender == SCORED_POD_TARGET:
        spec["schedulerName"] = names.SCHEDULER_NAME
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


async def until(predicate: Callable[[], bool], what: str) -> None:
    """Wait until the predicate holds. Raises BenchError, which says `what` was awaited."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not predicate():
        if time.monotonic() > deadline:
            raise BenchError(f"waited {TIMEOUT_SECONDS:.0f} s in vain until {what}")
        await asyncio.sleep(POLL_SECONDS)


class Run:
    """Creates, measures and deletes the objects of one contender in one case."""

    def __init__(self, cluster: LocalCluster, client: Client, case: str, contender: str) -> None:
        self._cluster, self._client, self._case, self._contender = cluster, client, case, contender
        self._resource = SANDBOXES if contender == SANDBOX_TARGET else PODS
        self._names = (f"{case}-{contender}-{number}" for number in count())
        self._pods: Store[PodFacts] = Store()

    async def measure(self, workload: Workload) -> dict[str, Any]:
        """Return the figures of a workload, and leave the nodes empty."""
        informer = Informer(self._client, PODS.path(NAMESPACE), self._pods, decode_pod)
        async with in_background(informer.run()):
            await self._prepare_nodes(workload)
            pods = await self._start_all(workload.starts)
            if self._case == "big":
                figures = await self._wait_for_big([pod.name for pod in pods], workload.starts[0])
            else:
                nodes = [pod.node_name for pod in pods]
                figures = {**cases.placement_figures(workload, nodes), "starts": len(pods), "counts": Counter(nodes)}
                if self._contender == SCORED_POD_TARGET:
                    figures["not_scored"] = await asyncio.to_thread(self._count_not_scored, pods)
            path, at_once = self._resource.path(NAMESPACE), {"gracePeriodSeconds": 0}
            await self._client.send("DELETE", path, params=at_once, timeout_seconds=TIMEOUT_SECONDS)
            await informer.catch_up()
            await until(lambda: not self._pods, "all Pods are gone")
        return figures

    async def _prepare_nodes(self, workload: Workload) -> None:
        """Set the images that the Nodes list, and wait for reports that show nothing of the previous run."""
        for node in NODES:
            images = [{"names": [image], "sizeBytes": cases.IMAGE_BYTES} for image in workload.listed.get(node, ())]
            await self._client.patch(f"{node_path(node)}/status", {"status": {"images": images}})
        former = await self._reports()
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while any(report == former[node] or report.get("pods") for node, report in (await self._reports()).items()):
            if time.monotonic() > deadline:
                raise BenchError(f"waited {TIMEOUT_SECONDS:.0f} s in vain until all nodes are reported as empty")
            services.report_now(self._cluster)
            await asyncio.sleep(SETTLE_SECONDS)
        await asyncio.sleep(SETTLE_SECONDS)

    async def _reports(self) -> dict[str, dict[str, Any]]:
        capacities = await list_objects(self._client, capacity_path())
        return {each["metadata"]["name"]: each["status"]["report"] for each in capacities}

    async def _create(self, start: Start) -> str:
        name = next(self._names)
        await self._client.post(self._resource.path(NAMESPACE), manifest(self._contender, name, start))
        return name

    def _running(self, name: str) -> PodFacts | None:
        pod = self._pods.by_name(NAMESPACE, name)
        return pod if pod is not None and pod.phase == "Running" else None

    async def _start_all(self, starts: Sequence[Start]) -> list[PodFacts]:
        """Create the objects one after another, so that their order is fixed, and return their running Pods."""
        created = [await self._create(start) for start in starts]
        await until(lambda: all(map(self._running, created)), f"all {len(created)} Pods run")
        pods = list(filter(None, map(self._running, created)))
        for start, pod in zip(starts, pods, strict=True):
            if pod.requests.size != (expected := Resources(start.requested_millicores, start.memory_bytes)):
                raise BenchError(f"Pod {pod.name} requests {pod.requests.size}, but all contenders need {expected}")
        return pods

    def _count_not_scored(self, pods: Sequence[PodFacts]) -> int:
        """Count the Pods that are not on the node that the extender chose, as happens if its answer is too late."""
        get = partial(services.get, self._cluster, services.SCORES)
        replies = (ask_local_process(get, pod.uid) for pod in pods)
        chosen = (reply.record and reply.record.decision.node for reply in replies)
        return sum(node != pod.node_name for node, pod in zip(chosen, pods, strict=True))

    async def _wait_for_big(self, oldest_first: list[str], usual: Start) -> dict[str, Any]:
        """Create one big object on full nodes, and replace those of the usual size until the big one starts."""
        changes: list[tuple[str, int]] = []

        def record(old: PodFacts | None, new: PodFacts | None) -> None:
            before, after = (pod.node_name if pod is not None and pod.bound else "" for pod in (old, new))
            if before != after:
                changes.append((after, 1) if after else (before, -1))

        self._pods.subscribe(record)
        factor = cases.BIG_TO_USUAL
        big = await self._create(Start(usual.image, factor * usual.memory_bytes, factor * usual.cpu_millicores))
        began, replacements = time.monotonic(), 0
        while (seconds := time.monotonic() - began) < cases.LONGEST_WAIT_SECONDS and not self._running(big):
            running = [name for name in oldest_first if self._running(name)]
            if len(oldest_first) - len(running) < MOST_UNSTARTED:
                await self._client.delete(self._resource.path(NAMESPACE, running[0]))
                oldest_first.remove(running[0])
                oldest_first.append(await self._create(usual))
                replacements += 1
            await asyncio.sleep(began + seconds + 1 / cases.REPLACEMENTS_PER_SECOND - time.monotonic())
        passed_over = cases.bindings_while_free(changes)
        return {
            "wait_seconds": seconds if seconds < cases.LONGEST_WAIT_SECONDS else None,
            "idle_nodes": sum(bindings >= cases.IDLE_AFTER_BINDINGS for bindings in passed_over.values()),
            "bindings_while_free": passed_over,
            "replacements_per_second": replacements / seconds,
        }


@contextmanager
def placement_cluster(seed: int, display: Display) -> Iterator[LocalCluster]:
    """Yield a new cluster with the operator and both schedulers, and remove it afterwards. Raises ClusterError."""
    cluster = LocalCluster.up(
        "placement",
        nodes=len(NODES),
        node_cpu=str(cases.NODE_CPUS),
        node_memory=format_bytes(cases.NODE_MEMORY_BYTES),
        scheduler=True,
        audit=False,
        new=True,
        progress=display,
    )
    completed = False
    try:
        with display.step("starting Sandberth and its scheduler"):
            services.install(cluster)
            services.start_operator(cluster, "--seed", str(seed))
            services.start_reporter(cluster)
            services.wait_until_reported(cluster)
            services.start_scheduler(cluster)
        yield cluster
        completed = True
    finally:
        with undisturbed(), display.step("taking the cluster down"):
            cluster.down(keep_logs=not completed)


@contextmanager
def hidden_load_reported(cluster: LocalCluster, millicores: Mapping[str, int]) -> Iterator[None]:
    """Make the nodes report this CPU use during the `with` block. Without it, they report their Pods' requests."""
    if millicores:
        simulate_background(cluster, millicores)
        services.stop(cluster, services.REPORTER)
        services.start_reporter(cluster, usage="metrics")
    yield
    if millicores:
        services.stop(cluster, services.REPORTER)
        services.start_reporter(cluster)


async def measure_case(
    cluster: LocalCluster, case: str, workloads: Mapping[str, Workload], display: Display
) -> dict[str, Any]:
    """Return the figures of one case, by contender."""
    figures = {}
    async with Client(cluster_access(cluster.kubeconfig)) as client:
        await namespaces.prepare(client, NAMESPACE, (), clean=False)
        for contender, workload in workloads.items():
            with display.step(f"{case}, {CONTENDERS[contender]}"):
                figures[contender] = await Run(cluster, client, case, contender).measure(workload)
    return figures


def measure(selected: Sequence[str], seed: int) -> Results:
    """Run the selected cases on a new cluster."""
    display, results = display_for_stderr(), {}
    with interruptible(), placement_cluster(seed, display) as cluster:
        for case in selected:
            workloads = {contender: cases.workload_of(case, contender, seed) for contender in CONTENDERS}
            with hidden_load_reported(cluster, workloads[SANDBOX_TARGET].hidden_millicores):
                results[case] = asyncio.run(measure_case(cluster, case, workloads, display))
    return results


def notes(results: Results) -> Iterator[str]:
    """Yield the facts that show whether the machine was fast enough for the figures to be trusted."""
    for case, figures in results.items():
        if case == "big":
            rates = ", ".join(
                f"{CONTENDERS[key]} {each['replacements_per_second']:.1f}" for key, each in figures.items()
            )
            yield f"{case}: replacements a second, of {cases.REPLACEMENTS_PER_SECOND} intended: {rates}"
        else:
            scored = figures[SCORED_POD_TARGET]
            yield f"{case}: {scored['not_scored']} of {scored['starts']} Pods were not scored by the extender in time"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.scorecard", description=__doc__)
    parser.add_argument("--case", action="append", choices=CASES, help="run only this case; may be repeated")
    parser.add_argument("--seed", type=int, default=1, help="seeds the workloads and the operator (default: 1)")
    parser.add_argument("--output", type=Path, default=Path("build/placement.json"), help="default: %(default)s")
    given = parser.parse_args()
    machine = {"cpus": os.cpu_count(), "load_average": os.getloadavg()[0]}
    try:
        given.output.parent.mkdir(parents=True, exist_ok=True)
        results = measure([case for case in CASES if case in (given.case or CASES)], given.seed)
    except (SandberthError, OSError) as error:
        print(f"bench-placement: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        print("bench-placement: interrupted; the cluster has been removed", file=sys.stderr)
        return 130
    found = list(verdicts(results))
    print(table(results), "", *notes(results), *found, sep="\n")
    missed = [verdict.name for verdict in found if not verdict.holds]
    document = {"seed": given.seed, "machine": machine, "cases": results, "missed_limits": missed}
    given.output.write_text(json.dumps(document, indent=2) + "\n")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
