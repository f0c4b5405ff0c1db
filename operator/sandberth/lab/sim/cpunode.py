"""A node that shares its CPUs in proportion to the Pods' requests, as the kernel does.

A job that gets less than it wants advances more slowly through its trace. Hidden load is served first.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from sandberth.lab.sim.cpujobs import NODE, STEP_SECONDS
from sandberth.lab.sim.placers import ReplayedPod

_SLOWED_BELOW_SPEED = 0.8
_MEASURED_STEPS = 10 // STEP_SECONDS  # A kubelet measures the mean of about ten seconds.


@dataclass(slots=True)
class _RunningJob:
    pod: ReplayedPod
    demand_millicores: Sequence[int]
    steps_done: float = 0


class CpuNode:
    def __init__(self, name: str, hidden_millicores: int) -> None:
        self.name = name
        self.hidden_millicores = hidden_millicores
        self.work = 0  # In millicores times steps.
        self.slowed_work = 0
        self._running: dict[str, _RunningJob] = {}
        self._samples: deque[dict[str, int]] = deque(maxlen=_MEASURED_STEPS)

    @property
    def pods(self) -> list[ReplayedPod]:
        return [job.pod for job in self._running.values()]

    def measured_millicores(self) -> dict[str, int]:
        """Return the recent usage by attempt ID, including that of jobs which have just ended."""
        sums: dict[str, int] = {}
        for sample in self._samples:
            for attempt_id, millicores in sample.items():
                sums[attempt_id] = sums.get(attempt_id, 0) + millicores
        return {attempt_id: total // _MEASURED_STEPS for attempt_id, total in sums.items()}

    def start(self, pod: ReplayedPod, demand_millicores: Sequence[int]) -> None:
        self._running[pod.attempt_id] = _RunningJob(pod, demand_millicores)

    def advance(self) -> list[ReplayedPod]:
        """Run for one step, and return the Pods that have finished."""
        wanted = {attempt_id: job.demand_millicores[int(job.steps_done)] for attempt_id, job in self._running.items()}
        throttled = self._throttled(wanted)
        finished = []
        for attempt_id, job in self._running.items():
            speed = throttled[attempt_id] / wanted[attempt_id] if attempt_id in throttled else 1.0
            if speed < _SLOWED_BELOW_SPEED:
                self.slowed_work += throttled[attempt_id]
            job.steps_done += speed
            if job.steps_done >= len(job.demand_millicores):
                finished.append(job.pod)
        for pod in finished:
            del self._running[pod.attempt_id]
        used = wanted | throttled
        self._samples.append(used)
        self.work += sum(used.values())
        return finished

    def _throttled(self, wanted: dict[str, int]) -> dict[str, int]:
        """Return the millicores of the jobs that get less than they want."""
        millicores_left = NODE.cpu_millicores - self.hidden_millicores
        if sum(wanted.values()) <= millicores_left:
            return {}
        weights = {attempt_id: job.pod.requests.cpu_millicores for attempt_id, job in self._running.items()}
        weight_left = sum(weights.values())
        throttled = {}
        # The most modest come first, so that the others divide what those leave.
        for attempt_id in sorted(wanted, key=lambda each: wanted[each] / weights[each]):
            fair_millicores = millicores_left * weights[attempt_id] // weight_left
            if fair_millicores < wanted[attempt_id]:
                throttled[attempt_id] = fair_millicores
            millicores_left -= min(fair_millicores, wanted[attempt_id])
            weight_left -= weights[attempt_id]
        return throttled
