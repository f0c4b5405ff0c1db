"""Summarizes the timestamps and resource measurements of a benchmark run."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from sandberth.core.wording import counted
from sandberth.lab.bench.apirequests import Requests, claim_writes, per_object
from sandberth.lab.burst.milestones import Milestones
from sandberth.lab.burst.nodeload import Census, node_figures
from sandberth.lab.statistics import rate, spread

# Maps the name of each latency to the two timestamps in `Milestones` that mark its start and its end.
LATENCIES = {
    "due_to_submitted": ("due", "submitted"),
    "submitted_to_created": ("submitted", "created"),
    "created_to_placed": ("created", "placed"),
    "created_to_running": ("created", "running"),
    "created_to_ready": ("created", "ready"),
    "running_to_ready": ("running", "ready"),
    "submitted_to_ready": ("submitted", "ready"),
    "deleted_to_gone": ("deleted", "gone"),
}
_RATED = ("created", "placed", "running", "ready")
_MIB = 2**20


@dataclass(frozen=True, slots=True)
class MeterReading:
    """CPU times and API request counts at one moment. `requests` is None if the metrics were not scraped."""

    cpu_seconds: Mapping[str, float] = field(default_factory=dict)
    requests: Requests | None = None
    # The API requests that the benchmark process itself has sent so far.
    own: Requests = field(default_factory=Requests)
    reconciles: float | None = None


@dataclass(frozen=True, slots=True)
class Readings:
    """The CPU times and API request counts at four moments of a benchmark run.

    `start` and `end` enclose the run. `ran` is read when all objects have started, and `after_ran` right after the
    metrics scrape for `ran`, so that the CPU cost of that scrape can be excluded.
    """

    start: MeterReading
    ran: MeterReading
    after_ran: MeterReading
    end: MeterReading
    rss_bytes: Mapping[str, int] = field(default_factory=dict)  # The peak resident memory of each process.
    claimed: MeterReading | None = None  # Only with a pool: after the claims' last writes, and before the deletes.


@dataclass(frozen=True, slots=True)
class Run:
    target: str
    # How the run created its objects: "burst" (all at once), "rate" (at a fixed rate), "singles" (one at a time,
    # without other load), "probes" (one at a time, during another run) or "waves" (with node reports in between).
    kind: str
    repeat: int
    records: Sequence[Milestones]
    needs_ready: bool = True
    at_once: bool = True  # Whether the benchmark deleted no object until all objects had started.
    census: Census | None = None
    readings: Readings | None = None
    # Figures that show whether the benchmark process itself was fast enough to send its creates on time.
    generator: Mapping[str, Any] = field(default_factory=dict)
    left: int = 0  # The number of benchmarked objects or Pods that still existed when the cleanup timed out.
    has_pool: bool = False
    # Whether the benchmarked objects are Sandboxes. The API writes per warm start are computed only for Sandboxes.
    of_sandboxes: bool = False

    def has_run(self, record: Milestones) -> bool:
        """Return whether the object's Pod has run and, if the run requires it, the object became ready."""
        return record.running is not None and (record.ready is not None or not self.needs_ready)


def summarize(run: Run) -> dict[str, Any]:
    """Return the statistics of a run. Values that could not be measured are None or absent."""
    records = run.records
    asked = len(records)
    ran = sum(map(run.has_run, records))
    created = sum(record.created is not None for record in records)
    begin = min((record.submitted for record in records if record.submitted is not None), default=None)
    times = {stage: [at for each in records if (at := getattr(each, stage)) is not None] for stage in _RATED}
    errors = [record.error for record in records if record.error]
    figures: dict[str, Any] = {
        "target": run.target,
        "kind": run.kind,
        "repeat": run.repeat,
        "asked": asked,
        "created": created,
        "ran": ran,
        "lost": created - sum(run.has_run(record) for record in records if record.created is not None),
        "refused": len(errors),
        "doubled": sum(record.doubled for record in records),
        "replaced": sum(record.pods > 1 for record in records),
        "left": run.left,
        "first_error": errors[0] if errors else None,
        "rates": {stage: rate(begin, found) for stage, found in times.items()},
        "latency_seconds": {name: _latencies(records, *stages) for name, stages in LATENCIES.items()},
        "nodes": node_figures(run.census, records, at_once=run.at_once),
        "generator": dict(run.generator),
    }
    if run.readings is not None:
        figures |= _costs(run.readings, max(1, created))
    if run.has_pool:
        figures["warm"] = sum(record.warm for record in records)
        figures["writes_per_claim"] = _writes_per_claim(run)
    return figures


def failures(figures: Mapping[str, Any]) -> list[str]:
    """Return what went wrong in a run, one line each."""
    asked = figures["asked"]
    kind = f"{figures['target']}, {figures['kind']} {figures['repeat'] + 1}"
    found = []
    if figures["refused"]:
        found.append(f"{figures['refused']} of {asked} were not created: {figures['first_error']}")
    if figures["lost"]:
        stuck = _where_stuck(figures)
        found.append(f"{figures['lost']} of {asked} did not run before the deadline{stuck}")
    if missing := asked - figures["created"] - figures["refused"]:
        found.append(f"{missing} of {asked} had no response to their create before the deadline")
    if figures["ran"] and figures.get("warm") == 0:
        found.append("none started warm; check that the objects match the pool")
    if figures["doubled"]:
        found.append(f"{figures['doubled']} had two Pods at once")
    if figures["left"]:
        found.append(f"{counted(figures['left'], 'object')} remained two minutes after their deletion")
    return [f"{kind}: {each}" for each in found]


def _where_stuck(figures: Mapping[str, Any]) -> str:
    latencies = figures["latency_seconds"]
    if latencies["created_to_placed"] is None:
        return ": no Pod got a node; does its controller run, and is there capacity?"
    if latencies["created_to_running"] is None:
        return ": Pods got nodes but none is Running"
    if latencies["created_to_ready"] is None:
        return ": Pods are Running but no status says ready; see --ready-when"
    return ""


def _writes_per_claim(run: Run) -> float | None:
    """Return the API writes per claimed warm Pod, or None unless every object was a Sandbox that started warm."""
    if run.readings is None or not run.of_sandboxes or not all(record.warm for record in run.records):
        return None
    before = run.readings.start.requests
    after = None if run.readings.claimed is None else run.readings.claimed.requests
    return None if before is None or after is None else claim_writes(before, after) / len(run.records)


def _latencies(records: Sequence[Milestones], first: str, second: str) -> dict[str, float | int] | None:
    return spread(seconds for record in records if (seconds := record.between(first, second)) is not None)


def _costs(readings: Readings, objects: int) -> dict[str, Any]:
    start = readings.start
    ran = readings.ran
    after = readings.after_ran
    end = readings.end
    processes: dict[str, Any] = {}
    for name, began in start.cpu_seconds.items():
        if name not in ran.cpu_seconds or name not in end.cpu_seconds or name not in after.cpu_seconds:
            continue  # Skip a process that lacks a CPU reading because it exited or restarted during the run.
        until_ran = ran.cpu_seconds[name] - began
        rest = end.cpu_seconds[name] - after.cpu_seconds[name]
        processes[name] = {
            "cpu_ms_until_ran": 1000 * until_ran / objects,
            "cpu_ms_whole_life": 1000 * (until_ran + rest) / objects,
        }
        if name in readings.rss_bytes:
            processes[name]["rss_mib"] = readings.rss_bytes[name] / _MIB
    if "operator" in processes and start.reconciles is not None and end.reconciles is not None:
        processes["operator"]["reconciles"] = (end.reconciles - start.reconciles) / objects
    return {
        "requests": {
            "until_ran": _requests(start, ran, objects),
            "whole_life": _requests(start, end, objects),
        },
        "processes": processes,
    }


def _requests(before: MeterReading, after: MeterReading, objects: int) -> dict[str, Any] | None:
    if before.requests is None or after.requests is None:
        return None
    own = Requests(after.own)
    own.subtract(before.own)
    return per_object(before.requests, after.requests, own, objects)
