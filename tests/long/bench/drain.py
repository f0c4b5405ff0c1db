"""Lets a backlog of jobs drain through a full cluster, as Sandboxes or as plain Pods. `backlog.py` runs this.

Memory fills the nodes, so both kinds have the same room. Any size fits any freed slot, so no job needs to overtake.
"""

import asyncio
from bisect import bisect_left
from collections import defaultdict
from random import Random
from statistics import mean

from sandberth.kube.api.informer import Informer
from sandberth.kube.api.paths import pod_path
from sandberth.kube.api.store import Store
from sandberth.kube.resources.poddecoding import decode_pod
from sandberth.lab.bench.apirequests import WRITES, request_counts
from sandberth.lab.bench.processes import cpu_seconds
from sandberth.lab.burst import resources
from sandberth.lab.burst.tasks import for_each, in_background

NODES = 20
NAMESPACES = 10
WAITERS = 2000
SLOTS_PER_NODE = 16
SLOTS = NODES * SLOTS_PER_NODE
MAX_SIZES = 256  # With more, a node would hold 17 of the smallest.
SMALLEST_MIB = 4096
NODE_MEMORY = f"{SLOTS_PER_NODE * (SMALLEST_MIB + MAX_SIZES - 1)}Mi"
JOB_SECONDS = (10, 60)
WARM_UP_SECONDS = 10
SECONDS = 40
SAMPLE_SECONDS = 0.1
ENDED = {"terminated": {"exitCode": 0, "reason": "Completed"}}
CONTAINER = {"name": "main", "image": "busybox", "imageID": "", "ready": False, "restartCount": 0, "state": ENDED}
SUCCEEDED = {"phase": "Succeeded", "conditions": [], "containerStatuses": [CONTAINER]}


def manifest(resource, name, mebibytes):
    size = {"cpu": "1", "memory": f"{mebibytes}Mi"}
    if resource is resources.SANDBOXES:
        return resources.sandbox(name, {"image": "busybox", "resources": size})
    containers = [{"name": "main", "image": "busybox", "resources": {"requests": size}}]
    spec = {"containers": containers, "restartPolicy": "Never", "automountServiceAccountToken": False}
    return resources.pod(name, spec)


class Drain:
    def __init__(self, client):
        self._client = client
        self._rng = Random(1)
        self._pods = Store()
        self._pods.subscribe(self._observe)
        self._waiting = defaultdict(list)  # The names in each namespace, oldest first.
        self._running = set()
        self._started = asyncio.Queue()
        self._overtaken = []  # For each start, how many older jobs of its namespace still waited.

    async def submit(self, resource, namespaces, sizes):
        """Create so many jobs that `WAITERS` are left in the middle of the measurement. Return their number."""
        starts = int(SLOTS / mean(JOB_SECONDS) * (WARM_UP_SECONDS + SECONDS / 2))
        per_namespace = (SLOTS + starts + WAITERS) // len(namespaces)

        async def create_in(namespace):
            rng = Random(namespace)
            for number in range(per_namespace):
                name = f"job-{number:05}"
                body = manifest(resource, name, SMALLEST_MIB + rng.randrange(sizes))
                await self._client.post(resource.path(namespace), body)
                self._waiting[namespace].append(name)

        await for_each(namespaces, create_in, len(namespaces))
        return per_namespace * len(namespaces)

    async def measure(self, title, pid):
        """Let the jobs end, and print the figures. `pid` is that of the program that places them."""
        informer = Informer(self._client, pod_path(), self._pods, decode_pod)
        async with in_background(informer.run()), in_background(self._end_jobs()):
            await asyncio.sleep(WARM_UP_SECONDS)
            self._overtaken.clear()
            writes_before = await self._count_writes()
            cpu_before = cpu_seconds({title: pid})[title]
            shares = []
            for _ in range(round(SECONDS / SAMPLE_SECONDS)):
                await asyncio.sleep(SAMPLE_SECONDS)
                shares.append(len(self._running) / SLOTS)
            cpu = cpu_seconds({title: pid})[title] - cpu_before
            writes = await self._count_writes() - writes_before
        starts = len(self._overtaken)
        cost = f"{1000 * cpu / starts:.0f} ms of CPU and {writes / starts:.1f} writes"
        each = f"takes {cost}, and overtakes {mean(self._overtaken):.1f} older ones"
        print(f"{title:<36}{100 * mean(shares):.1f} % full; each of {starts} starts {each}", flush=True)

    async def _count_writes(self):
        """Return the API server's count of writes to Pods and Sandboxes. It includes those of the kubelets."""
        counts = request_counts((await self._client.send("GET", "/metrics")).decode())
        return sum(
            number
            for (verb, resource), number in counts.items()
            if verb in WRITES and resource.startswith(("pods", "sandboxes"))
        )

    def _observe(self, _old, pod):
        if pod is None or not pod.bound:
            return
        if pod.terminal:
            self._running.discard(pod.uid)
        elif pod.uid not in self._running:
            self._running.add(pod.uid)
            older = bisect_left(self._waiting[pod.namespace], pod.name)
            del self._waiting[pod.namespace][older]
            self._overtaken.append(older)
            self._started.put_nowait(pod)

    async def _end_jobs(self):
        async with asyncio.TaskGroup() as tasks:
            for _ in range(SLOTS):
                tasks.create_task(self._end_after(await self._started.get(), self._remaining_seconds()))
            while True:
                tasks.create_task(self._end_after(await self._started.get(), self._rng.uniform(*JOB_SECONDS)))

    def _remaining_seconds(self):
        """Return what is left of a job that is found running, which is more often a long one."""
        lifetimes = range(*JOB_SECONDS)
        (lifetime,) = self._rng.choices(lifetimes, weights=lifetimes)
        return self._rng.uniform(0, lifetime)

    async def _end_after(self, pod, seconds):
        await asyncio.sleep(seconds)
        await self._client.patch(f"{pod_path(pod.namespace, pod.name)}/status", {"status": SUCCEEDED})
