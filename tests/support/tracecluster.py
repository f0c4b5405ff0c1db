"""Runs the real placement code, with the installed flags, on three nodes of `tracenode.py`.

Unlike in `modelcluster.py`, a job's memory depends on how far its work has come, and its CPU on what its Pod requests.
"""

from collections import defaultdict, deque
from random import Random

from sandberth.core.resources import Resources
from sandberth.flags import Flags
from sandberth.lab.sim.placers import SandboxPlacer
from sandberth.lab.sim.replay import REPORT_SECONDS
from tests.support.builders import GIB, an_allocatable
from tests.support.tracenode import TraceNode
from tests.support.virtualcluster import INSTALLED_FLAGS

NODES = 3
NODE_CPUS = 8
_MAX_BATCH_SECONDS = 10_000


class TraceCluster:
    def __init__(self, *, gib_per_cpu, seed, **flags):
        size = Resources(1000 * NODE_CPUS, gib_per_cpu * NODE_CPUS * GIB)
        self.now_s = 0
        self._nodes = {f"node-{number}": TraceNode(f"node-{number}", size) for number in range(NODES)}
        allocatable = dict.fromkeys(self._nodes, an_allocatable(size.cpu_millicores, size.memory_bytes))
        parameters = Flags(**INSTALLED_FLAGS | flags).parameters
        self._placer = SandboxPlacer(allocatable, parameters, Random(seed))
        self._queues = defaultdict(deque)  # By namespace.
        self._successors = {}  # For each job of `keep_running`, the function that makes the next one.
        for node in self._nodes.values():
            self._report(node)

    def submit(self, jobs):
        for job in jobs:
            self._queues[job.requirements.namespace].append(job)
        self._place_waiting()

    def keep_running(self, number, new_job):
        """Submit jobs, and another one whenever one of them ends."""
        for _ in range(number):
            job = new_job()
            self._successors[job] = new_job
            self.submit([job])

    def run(self, seconds):
        for _ in range(seconds):
            self._step()

    def run_until_ended(self, jobs):
        """Return the seconds that it took."""
        started_s = self.now_s
        for job in jobs:
            while not job.has_ended:
                assert self.now_s - started_s < _MAX_BATCH_SECONDS, "timed out waiting for the batch to end"
                self._step()
        return self.now_s - started_s

    def _step(self):
        self.now_s += 1
        ended = []
        has_new_report = False
        for index, node in enumerate(self._nodes.values()):
            for job in node.advance():
                self._placer.end(job.pod)
                ended.append(job)
            phase_seconds = index * REPORT_SECONDS // NODES
            if (self.now_s + phase_seconds) % REPORT_SECONDS == 0:
                self._report(node)
                has_new_report = True
        for job in ended:
            if job in self._successors:
                self.keep_running(1, self._successors.pop(job))
        if ended or has_new_report:
            self._place_waiting()

    def _place_waiting(self):
        """Let the namespaces take turns, until none has a first job that fits."""
        turns = deque(self._queues.values())
        while turns:
            queue = turns.popleft()
            if queue and self._try_to_start(queue[0]):
                queue.popleft()
                turns.append(queue)

    def _try_to_start(self, job):
        job.pod = self._placer.place(job.requirements, self.now_s)
        if job.pod is None:
            return False
        self._nodes[job.pod.node_name].jobs.append(job)
        return True

    def _report(self, node):
        cpu = {job.pod.attempt_id: int(job.granted_millicores) for job in node.jobs}
        memory = {job.pod.attempt_id: job.usage.reported_bytes for job in node.jobs}
        pods = [job.pod for job in node.jobs]
        self._placer.report(
            node.name, pods, self.now_s, used_millicores=sum(cpu.values()), sandbox_memory=memory, sandbox_cpu=cpu
        )
