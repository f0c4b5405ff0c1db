"""Makes the builds and agents that run on the cluster of `tracecluster.py`."""

from functools import cache
from itertools import cycle
from random import Random

from sandberth.lab.sim.traces import generate_cpu_traces, generate_traces
from tests.support.builders import MIB
from tests.support.recordedbuilds import trace_of
from tests.support.tracenode import TracedJob, Usage

_WAITING = Usage(cpu_millicores=0, needed_bytes=50 * MIB, reported_bytes=50 * MIB)
_MAX_START_SECONDS = 5


def a_build(rng, requirements, name, *, download_seconds=0):
    """Return a recorded build. Its start and pace vary a little, as those of different commits would."""
    start_seconds = rng.uniform(0, _MAX_START_SECONDS)
    waiting_seconds = start_seconds + download_seconds * rng.uniform(0.75, 1.25)
    trace = [_WAITING] * round(waiting_seconds) + trace_of(name)
    return TracedJob(requirements, trace, pace=rng.uniform(0.9, 1.1))


def an_agent(rng, requirements):
    """Return an agent of the simulator, which generates them from the quantiles of recorded ones."""
    return TracedJob(requirements, rng.choice(_agent_traces()))


@cache
def _agent_traces():
    rng = Random(1)
    cpu_traces = generate_cpu_traces(rng)
    memory_traces = generate_traces(rng)
    # There are twice as many of memory, and their peaks rise with their index.
    return [_combined(cpu, memory) for cpu, memory in zip(cpu_traces, memory_traces[1::2], strict=True)]


def _combined(cpu_trace, memory_trace):
    seconds = zip(cycle(cpu_trace), memory_trace)
    return [Usage(1000 * cores, mib * MIB, mib * MIB) for cores, mib in seconds]
