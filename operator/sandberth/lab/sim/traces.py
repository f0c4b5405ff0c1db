"""Reads traces from a file, or generates them. A trace is one run's usage in each second, in MiB or in cores."""

import json
from bisect import bisect_left
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import NamedTuple

Trace = Sequence[float]

MAX_FILE_MIB = 16


class TraceField(NamedTuple):
    """Describes how a file holds the samples of one resource."""

    key: str
    unit: str
    max_sample: int
    example: str


MEMORY_FIELD = TraceField("mib", "MiB", 2**30, '[{"mib": [180, 195, 410]}, ...]')
# The maximum is low enough to catch most files in millicores or percent.
CPU_FIELD = TraceField("cores", "cores", 64, '[{"cores": [0.5, 0.02, 1]}, ...]')

# Quantiles of the coding agents that the AgentCgroup study recorded (github.com/eunomia-bpf/agentcgroup). Of its 144
# runs, 8 exceed 512Mi and 4 exceed 1Gi.
_RUNS = 144
_SECONDS = {0: 70, 0.1: 115, 0.25: 178, 0.5: 323, 0.75: 576, 0.9: 875, 0.99: 1460, 1: 2544}
_MEAN_MIB = {0: 160, 0.1: 179, 0.25: 192, 0.5: 201, 0.75: 208, 0.9: 218, 0.95: 273, 1: 361}
_PEAK_MIB = {0: 202, 0.25: 242, 0.5: 273, 0.75: 334, 0.9: 446, 136 / _RUNS: 512, 140 / _RUNS: 1024, 1: 1980}
_SHARE_AT_PEAK = 0.02
# The CPU usage of 72 of those runs, limited to one core. About half of it falls into bursts.
_CPU_RUNS = 72
_CPU_RUN_SECONDS = {0: 70, 0.1: 116, 0.25: 177, 0.5: 368, 0.75: 576, 0.9: 817, 0.95: 936, 1: 1460}
_MEAN_MILLICORES = {0: 19, 0.1: 34, 0.25: 37, 0.5: 57, 0.75: 80, 0.9: 104, 0.95: 151, 0.99: 300, 1: 642}
_BURST_SECONDS = {0: 1, 0.5: 1, 0.75: 2, 0.9: 4, 0.95: 11, 0.99: 30, 1: 73}
_IDLE_CORES = 0.03


def generate_traces(rng: Random) -> list[Trace]:
    """Return runs with the study's quantiles of duration, mean and peak. Each is flat but for one short peak."""
    ranks = [number / (_RUNS - 1) for number in range(_RUNS)]
    traces: list[Trace] = []
    for rank, duration_rank in zip(ranks, rng.sample(ranks, _RUNS), strict=True):
        seconds = round(_quantile(_SECONDS, duration_rank))
        peak = _quantile(_PEAK_MIB, rank)
        peak_seconds = round(seconds * _SHARE_AT_PEAK)
        usual_seconds = seconds - peak_seconds
        usual = round((_quantile(_MEAN_MIB, rank) * seconds - peak * peak_seconds) / usual_seconds)
        before = rng.randrange(usual_seconds)
        traces.append([usual] * before + [round(peak)] * peak_seconds + [usual] * (usual_seconds - before))
    return traces


def generate_cpu_traces(rng: Random) -> list[Trace]:
    """Return runs with the study's quantiles of duration and mean. Each idles between bursts that take a whole core."""
    ranks = [(number + 0.5) / _CPU_RUNS for number in range(_CPU_RUNS)]
    traces = []
    for rank, duration_rank in zip(ranks, rng.sample(ranks, _CPU_RUNS), strict=True):
        seconds = round(_quantile(_CPU_RUN_SECONDS, duration_rank))
        mean_cores = _quantile(_MEAN_MILLICORES, rank) / 1000
        traces.append(_bursty_trace(seconds, mean_cores, rng))
    return traces


def _bursty_trace(seconds: int, mean_cores: float, rng: Random) -> Trace:
    idle_cores = min(mean_cores, _IDLE_CORES)
    busy_seconds = round(seconds * (mean_cores - idle_cores) / (1 - idle_cores))
    trace = [idle_cores] * (seconds - busy_seconds)
    while len(trace) < seconds:
        burst_seconds = round(_quantile(_BURST_SECONDS, rng.random()))
        start = rng.randrange(len(trace))
        trace[start:start] = [1.0] * min(burst_seconds, seconds - len(trace))
    return trace


def _quantile(known: dict[float, int], rank: float) -> float:
    ranks = list(known)
    above = max(1, bisect_left(ranks, rank))
    low = ranks[above - 1]
    high = ranks[above]
    return known[low] + (known[high] - known[low]) * (rank - low) / (high - low)


def read_traces(path: Path, field: TraceField = MEMORY_FIELD) -> list[Trace]:
    """Read a JSON file in UTF-8, UTF-16 or UTF-32. Raises ValueError with the cause if it holds no valid traces."""
    try:
        with path.open("rb") as file:
            content = file.read(MAX_FILE_MIB * 2**20 + 1)
    except OSError as error:
        raise ValueError(f"cannot read {path}: {error.strerror}") from error
    if len(content) > MAX_FILE_MIB * 2**20:
        raise ValueError(f"{path} is larger than {MAX_FILE_MIB} MiB; keep fewer runs")
    try:
        runs = json.loads(content)
    except UnicodeDecodeError as error:
        raise ValueError(f"{path} is not Unicode text at byte {error.start}; save it as UTF-8") from error
    except (ValueError, RecursionError) as error:
        raise ValueError(f"{path} is not JSON like {field.example}: {error}") from error
    if not isinstance(runs, list) or not runs:
        raise ValueError(f"{path} must hold a list of one or more runs, like {field.example}")
    return [_trace_of(run, field, f"{path}, run {number}") for number, run in enumerate(runs, start=1)]


def _trace_of(run: object, field: TraceField, where: str) -> Trace:
    samples = run.get(field.key) if isinstance(run, dict) else None
    if not isinstance(samples, list) or not samples:
        raise ValueError(f'{where}: "{field.key}" must be a list of one or more numbers, like {field.example}')
    for number, sample in enumerate(samples, start=1):
        if type(sample) not in {int, float} or not 0 <= sample <= field.max_sample:
            found = json.dumps(sample)[:40]
            raise ValueError(
                f"{where}, reading {number}: {found} is not a number of {field.unit} from 0 to {field.max_sample}"
            )
    return samples
