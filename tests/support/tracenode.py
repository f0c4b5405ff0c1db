"""A node whose jobs follow traces of usage. It shares its CPUs by requests, and kills a job when memory runs out.

A job that gets less CPU than it wants advances more slowly through its trace. So a full node stretches brief peaks of
memory, until those of several jobs coincide.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from sandberth.core.placement.fit import Requirements
from sandberth.lab.sim.placers import ReplayedPod


class Usage(NamedTuple):
    """Holds one second of a trace."""

    cpu_millicores: float
    needed_bytes: int  # The kernel cannot reclaim this.
    reported_bytes: int


@dataclass(eq=False, slots=True)
class TracedJob:
    requirements: Requirements
    trace: Sequence[Usage]
    pace: float = 1  # How many seconds of its trace it covers in a second at full speed.
    pod: ReplayedPod | None = None
    position: float = 0
    age_seconds: int = 0
    usage: Usage | None = None
    granted_millicores: float = 0
    has_ended: bool = False
    is_lost: bool = False

    @property
    def slowdown(self):
        """Return how many times longer it has run than it would on a node of its own."""
        return self.age_seconds * self.pace / self.position


class TraceNode:
    def __init__(self, name, size):
        self.name = name
        self.size = size
        self.jobs = []

    def advance(self):
        """Run for one second, and return the jobs that have ended."""
        for job in self.jobs:
            job.usage = job.trace[int(job.position)]
            job.granted_millicores = job.usage.cpu_millicores
        self._share_cpu()
        self._kill_until_memory_fits()
        for job in self.jobs:
            wanted_millicores = job.usage.cpu_millicores
            speed = job.granted_millicores / wanted_millicores if wanted_millicores else 1
            job.position += speed * job.pace
            job.age_seconds += 1
            job.has_ended = job.is_lost or job.position >= len(job.trace)
        ended = [job for job in self.jobs if job.has_ended]
        for job in ended:
            self.jobs.remove(job)
        return ended

    def _share_cpu(self):
        millicores_left = self.size.cpu_millicores
        if sum(job.granted_millicores for job in self.jobs) <= millicores_left:
            return
        weight_left = sum(map(_weight, self.jobs))
        # The most modest come first, so that the others divide what those leave.
        for job in sorted(self.jobs, key=lambda each: each.granted_millicores / _weight(each)):
            fair_millicores = millicores_left * _weight(job) / weight_left
            job.granted_millicores = min(job.granted_millicores, fair_millicores)
            millicores_left -= job.granted_millicores
            weight_left -= _weight(job)

    def _kill_until_memory_fits(self):
        needed_bytes = sum(job.usage.needed_bytes for job in self.jobs)
        while needed_bytes > self.size.memory_bytes:
            survivors = [job for job in self.jobs if not job.is_lost]
            victim = max(survivors, key=_bytes_above_request)
            victim.is_lost = True
            needed_bytes -= victim.usage.needed_bytes


def _weight(job):
    return job.pod.requests.cpu_millicores


def _bytes_above_request(job):
    return job.usage.needed_bytes - job.pod.requests.memory_bytes
