"""A benchmark's results for other programs: bench.json with all figures, bench.jsonl with one line per object."""

import json
import platform
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any

from sandberth import __version__
from sandberth.lab.bench.comparison import by_kind
from sandberth.lab.bench.parameters import BenchParameters
from sandberth.lab.bench.session import Surroundings
from sandberth.lab.bench.summary import Run
from sandberth.lab.statistics import rounded


def results(
    parameters: BenchParameters, surroundings: Surroundings, runs: Sequence[Mapping[str, Any]], wrong: Sequence[str]
) -> dict[str, Any]:
    """Return the content of bench.json: the medians, the results of every run, and the environment."""
    document = {
        "medians": by_kind(runs),
        "runs": list(runs),
        "failures": list(wrong),
        "notes": surroundings.notes,
        "parameters": asdict(parameters),
        "flags": surroundings.flags,
        "machine": {"cpus": surroundings.cpus, "load_average": surroundings.load_average, "system": platform.machine()},
        "versions": {
            "sandberth": __version__,
            "kubernetes": surroundings.kubernetes,
            "python": platform.python_version(),
        },
    }
    shaped: dict[str, Any] = rounded(document)
    return shaped


def lines(run: Run) -> str:
    """Return the run's objects, one JSON object per line."""
    head = {"target": run.target, "kind": run.kind, "repeat": run.repeat}
    return "".join(json.dumps({**head, **record.as_json()}) + "\n" for record in run.records)
