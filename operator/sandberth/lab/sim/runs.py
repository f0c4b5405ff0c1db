"""Executes all runs of a simulation in parallel and builds the JSON of `simulate`.

A run depends only on its settings, mode and number, so the result is the same for any number of processes.
"""

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from multiprocessing import get_context
from typing import Any

from sandberth.core.accounting.modes import AccountingMode
from sandberth.lab.sim.autoscaler import SCAN_SECONDS
from sandberth.lab.sim.distributions import MICROSECONDS
from sandberth.lab.sim.engine import SimulationResult, simulate
from sandberth.lab.sim.measures import percentiles, summary
from sandberth.lab.sim.settings import SimulationSettings

Progress = Callable[[float], None]  # A progress callback. Its argument is the fraction of the work that is done.
Task = tuple[SimulationSettings, AccountingMode, int]

# A simulation of fewer Sandboxes than this, over all runs, is faster without worker processes.
WORTH_A_PROCESS = 30_000
DECIMALS = 6


def run_all(
    settings: SimulationSettings, workers: int | None = None, progress: Progress = lambda _: None
) -> list[SimulationResult]:
    """Execute all simulation runs and return their outcomes, ordered by accounting mode, variant and run."""
    tasks: list[Task] = [
        (variant, mode, run)
        for mode in settings.accounting
        for variant in settings.variants
        for run in range(settings.repeat)
    ]
    outcomes = []
    with _results(settings, tasks, workers, progress) as results:
        for outcome in results:
            outcomes.append(outcome)
            progress(len(outcomes) / len(tasks))
    return outcomes


@contextmanager
def _results(
    settings: SimulationSettings, tasks: list[Task], workers: int | None, progress: Progress
) -> Iterator[Iterator[SimulationResult]]:
    workers = min(workers or _usable_cpus(), len(tasks))
    if workers == 1 or settings.expected_sandboxes * len(tasks) < WORTH_A_PROCESS:
        yield _run_sequentially(tasks, progress)
        return
    chunk = max(1, min(10, len(tasks) // (workers * 10)))
    # The workers ignore Ctrl-C, because the parent process terminates them.
    with get_context("spawn").Pool(workers, signal.signal, (signal.SIGINT, signal.SIG_IGN)) as pool:
        yield pool.imap(_run, tasks, chunk)


def _usable_cpus() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def _run(task: Task) -> SimulationResult:
    return simulate(*task)


def _run_sequentially(tasks: list[Task], progress: Progress) -> Iterator[SimulationResult]:
    for number, task in enumerate(tasks):
        duration = task[0].duration

        def tick(seconds: float, number: int = number, duration: float = duration) -> None:
            progress((number + min(1.0, seconds / duration)) / len(tasks))

        yield simulate(*task, tick)


def as_json(settings: SimulationSettings, outcomes: list[SimulationResult]) -> dict[str, Any]:
    labels = dict.fromkeys(outcome.label for outcome in outcomes)
    by_label = {label: [outcome for outcome in outcomes if outcome.label == label] for label in labels}
    return {
        "parameters": settings.as_json(),
        "runs": settings.repeat,
        "results": {
            label: _result(runs)
            | ({} if settings.pool is None else {"pool": _pool_result(runs)})
            | ({"images": image_result(runs)} if settings.images else {})
            | ({"autoscaler": autoscaler_result(runs)} if settings.autoscaler else {})
            for label, runs in by_label.items()
        },
    }


def _result(runs: list[SimulationResult]) -> dict[str, Any]:
    first = runs[0]
    result: dict[str, Any] = {
        name: {
            key: round(value, DECIMALS) for key, value in summary([getattr(run.evenness, name) for run in runs]).items()
        }
        for name in ("cv_count", "cv_allocated", "max_over_mean")
    }
    return result | {
        "counts": list(first.counts),
        "max": max(first.counts),
        "min": min(first.counts),
        "undercount": sum(run.tally.undercount for run in runs),
        "overcount_max_cpu": max(run.tally.overcount_max for run in runs) / 1000,
        "refused": sum(run.tally.refused for run in runs),
    }


def image_result(runs: list[SimulationResult]) -> dict[str, Any]:
    """Return the mean number of pulls in a run, and how long the measured Sandboxes of all runs waited to start."""
    waits_us = [each for run in runs for each in run.tally.waits_us]
    mean = round(sum(waits_us) / len(waits_us) / MICROSECONDS, DECIMALS) if waits_us else None
    return {
        "pulls": round(sum(run.tally.pulls for run in runs) / len(runs), DECIMALS),
        "started": len(waits_us),
        "not_started": sum(run.tally.measured for run in runs) - len(waits_us),
        "wait_seconds": {"mean": mean} | percentiles([each / MICROSECONDS for each in waits_us]),
    }


def autoscaler_result(runs: list[SimulationResult]) -> dict[str, float]:
    """Return the mean node-hours of a run, those that its Sandboxes fill, and the busiest node's mean load."""
    scans = [scan for run in runs for scan in run.scans]
    hours = SCAN_SECONDS / 3600 / len(runs)
    return {
        "node_hours": round(hours * sum(scan.nodes for scan in scans), DECIMALS),
        "filled_node_hours": round(hours * sum(scan.load for scan in scans), DECIMALS),
        "busiest": round(sum(scan.busiest for scan in scans) / max(1, len(scans)), DECIMALS),
        "waited": round(
            sum(run.tally.refused for run in runs) / max(1, sum(run.tally.asked for run in runs)), DECIMALS
        ),
    }


def _pool_result(runs: list[SimulationResult]) -> dict[str, Any]:
    seconds = [each / MICROSECONDS for run in runs for each in run.tally.start_us.values()]
    return {
        "hits": sum(run.tally.hits for run in runs),
        "misses": sum(run.tally.misses for run in runs),
        "preempted": sum(run.tally.preempted for run in runs),
        "not_started": sum(run.tally.asked for run in runs) - len(seconds),
        "start_seconds": percentiles(seconds),
    }
