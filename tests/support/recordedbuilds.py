"""Reads five real builds from `recordedbuilds.json`, and measures them as the operator would.

Each ran with a limit of 1 CPU and 4Gi, and with its dependencies already downloaded. Its cgroup was read once a second.
`cpu_seconds` is its CPU time so far, and `idle_seconds` the time so far in which it wanted no CPU. The machine was
shared, so their sum serves as the clock: it is how long the build would have taken on a CPU of its own.
"""

import json
from bisect import bisect_left
from collections import Counter
from functools import cache
from pathlib import Path

from sandberth.core.usage.advice import advised_memory_bytes
from sandberth.core.usage.held import HeldMemory
from sandberth.lab.sim.replay import REPORT_SECONDS
from tests.support.builders import MIB
from tests.support.tracenode import Usage

_RECORDINGS = json.loads(Path(__file__).with_suffix(".json").read_text())
BUILDS = list(_RECORDINGS)
# The reporter leaves out page cache, but has to allow for the node's shared memory, which is about this much.
_NODE_SHARED_MIB = 30


@cache
def trace_of(name):
    """Return a build's usage in each second at full speed."""
    recording = _RECORDINGS[name]
    cpu_seconds = [0, *recording["cpu_seconds"]]
    idle_seconds = [0, *recording["idle_seconds"]]
    clock = [cpu + idle for cpu, idle in zip(cpu_seconds, idle_seconds, strict=True)]
    trace = []
    for second in range(int(clock[-1])):
        first = bisect_left(clock, second)
        last = max(first + 1, bisect_left(clock, second + 1))
        cores = (cpu_seconds[last] - cpu_seconds[first]) / (clock[last] - clock[first])
        # A second at full speed spans several samples. The highest counts, so that no brief peak is lost.
        needed_mib = max(recording["anonymous_mib"][first:last])
        working_set_mib = max(recording["working_set_mib"][first:last])
        reported_mib = min(working_set_mib, needed_mib + _NODE_SHARED_MIB)
        trace.append(Usage(1000 * cores, needed_mib * MIB, reported_mib * MIB))
    return trace


def advice_for(name, *, reserved_bytes):
    """Return the memory that is advised after a trial on idle nodes, or None if the reservation is enough.

    The trial has one build for each second at which its first report can come.
    """
    records = Counter()
    for first_report in range(REPORT_SECONDS):
        held = HeldMemory()
        for usage in trace_of(name)[first_report::REPORT_SECONDS]:
            held.add_sample("attempt", usage.reported_bytes, reserved_bytes=reserved_bytes)
        records[held.highest_bytes] += 1
    without_record = records.pop(0, 0)
    return advised_memory_bytes(records, without_record=without_record)
