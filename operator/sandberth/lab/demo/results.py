"""Builds demo.json, the machine-readable results of the demo."""

import json
import platform
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

from sandberth import __version__
from sandberth.lab.cluster.programs import kubernetes_version
from sandberth.lab.demo.parameters import DemoParameters
from sandberth.lab.demo.statistics import BurstResult


def results(parameters: DemoParameters, outcomes: Sequence[BurstResult], wrong: Sequence[str]) -> dict[str, Any]:
    """Return the content of demo.json: the result of each accounting mode, the parameters and the versions."""
    return {
        "settings": {outcome.setting: outcome.as_json() for outcome in outcomes},
        "nodes": list(outcomes[0].nodes) if outcomes else [],
        "applied_late_seconds": {outcome.setting: round(outcome.applied_late_seconds, 3) for outcome in outcomes},
        "failures": list(wrong),
        "parameters": {"bed" if key == "cluster" else key: value for key, value in asdict(parameters).items()},
        "versions": {
            "sandberth": __version__,
            "kubernetes": kubernetes_version(),
            "python": platform.python_version(),
        },
    }


def save_results(content: dict[str, Any], path: Path) -> None:
    path.write_text(json.dumps(content, indent=2) + "\n")
