"""The work that Sandboxes and plain Pods both get: a burst, a high load, a fifth of that load, and then nothing."""

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from random import Random

from sandberth.kube.api.client import Client
from sandberth.kube.api.kubeconfig import cluster_access
from sandberth.lab.burst.resources import PODS, SANDBOXES, ApiResource, Body, pod, sandbox
from sandberth.lab.cluster.local import LocalCluster
from sandberth.lab.statistics import percentile
from tests.integration.support.sandboxes import simulate
from tests.long.autoscaler.fleet import Fleet

BURST = 24
HIGH_PER_SECOND = 1.0
HIGH_UNTIL_SECONDS = 90
LOW_PER_SECOND = 0.2
LOW_UNTIL_SECONDS = 220
MIN_SECONDS = 20
MAX_SECONDS = 60


@dataclass(frozen=True, slots=True)
class Job:
    name: str
    due_seconds: float
    duration_seconds: int


def draw_jobs(rng: Random) -> list[Job]:
    arrivals = [0.0] * BURST
    seconds = 0.0
    while True:
        seconds += rng.expovariate(HIGH_PER_SECOND if seconds < HIGH_UNTIL_SECONDS else LOW_PER_SECOND)
        if seconds >= LOW_UNTIL_SECONDS:
            break
        arrivals.append(seconds)
    return [
        Job(f"job-{number}", due, round(rng.uniform(MIN_SECONDS, MAX_SECONDS))) for number, due in enumerate(arrivals)
    ]


@dataclass(slots=True)
class Workload:
    """Jobs that run in one fleet, either as Sandboxes or as plain Pods."""

    jobs: Sequence[Job]
    resource: ApiResource
    fleet: Fleet
    sent_at: dict[str, float] = field(default_factory=dict)

    @property
    def is_over(self) -> bool:
        return len(self.fleet.succeeded) == len(self.jobs) and not self.fleet.node_claims()

    def wait_seconds(self, fraction: float) -> float:
        """Return a percentile of the time from create to Running. A job that never ran has waited for ever."""
        waits = (self.fleet.running_at.get(name, float("inf")) - at for name, at in self.sent_at.items())
        return percentile(waits, fraction)

    async def submit(self, client: Client, job: Job) -> None:
        await asyncio.sleep(job.due_seconds)
        self.sent_at[job.name] = time.monotonic()
        await client.post(self.resource.path(self.fleet.name), self._manifest(job))

    def _manifest(self, job: Job) -> Body:
        annotations = simulate(exit="0", exit_after=f"{job.duration_seconds}s")
        if self.resource == SANDBOXES:
            body = sandbox(job.name, self.fleet.sandbox_spec())
        else:
            assert self.resource == PODS
            body = pod(job.name, self.fleet.pod_spec())
            # Without this, Karpenter would save nodes by evicting work. Sandboxes must get it from the operator.
            annotations["karpenter.sh/do-not-disrupt"] = "true"
        body["metadata"]["annotations"] = annotations
        return body


async def submit_all(cluster: LocalCluster, workloads: Sequence[Workload]) -> None:
    """Create every job when it is due. Workloads take turns, so that none is ahead of the others in the burst."""
    async with Client(cluster_access(cluster.kubeconfig)) as client, asyncio.TaskGroup() as group:
        for number in range(max(len(each.jobs) for each in workloads)):
            for workload in workloads:
                if number < len(workload.jobs):
                    group.create_task(workload.submit(client, workload.jobs[number]))
