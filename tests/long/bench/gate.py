"""Detects performance regressions by comparing Sandboxes with plain Pods in one run of `sandberth bench`.

Absolute times are never checked. Plain Pods through kube-scheduler are the baseline, because a slow machine slows both.
Times are noisy, so their limits only have to catch a doubling. Requests and reconciles hardly vary, so theirs are
tight.
"""

import json
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean
from typing import Any

Figures = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Verdict:
    name: str
    figure: float
    limit: float
    at_least: bool = False

    @property
    def holds(self) -> bool:
        return self.figure >= self.limit if self.at_least else self.figure <= self.limit

    def __str__(self) -> str:
        sign = ">=" if self.at_least else "<="
        return f"{'ok  ' if self.holds else 'FAIL'}  {self.name}: {self.figure:.2f} (must be {sign} {self.limit:.2f})"


def verdicts(results: Figures) -> tuple[Verdict, ...]:
    """Return each measured value with its limit, from the content of a bench.json."""
    ours = results["medians"]["runs"]["sandbox"]
    pods = results["medians"]["runs"]["pod"]
    runs = results["runs"]
    pod_ms = _mean_cpu_ms(runs, "pod", "kube-apiserver", "until_ran")
    api_server_ms = _mean_cpu_ms(runs, "sandbox", "kube-apiserver", "until_ran")
    operator_ms = _mean_cpu_ms(runs, "sandbox", "operator", "whole_life")
    patches = ours["requests"]["until_ran"]["by"]["PUT sandboxes/status"]
    early, life = (ours["requests"][span]["by"] for span in ("until_ran", "whole_life"))
    extra = sum(early.get(f"{verb} {what}", 0) for verb in ("GET", "PATCH") for what in ("pods", "sandboxes"))
    return (
        Verdict("Sandboxes that ran, of those asked for", ours["ran"] / ours["asked"], 1, at_least=True),
        Verdict("Sandboxes with more than one Pod, or lost", ours["doubled"] + ours["lost"], 0),
        Verdict("Pods created for a Sandbox", ours["requests"]["until_ran"]["by"]["POST pods"], 1.01),
        Verdict("statuses written for a Sandbox until it runs", patches, 1.5),
        Verdict("statuses written over its whole life", life["PUT sandboxes/status"], 1.5),
        Verdict("reads and patches until it runs", extra, 0.3),
        # The garbage collector reads and deletes a Pod too, if it gets there before the operator.
        Verdict("deletes of its Pod", life["DELETE pods"], 3.05),
        Verdict("reads of its Pod", life.get("GET pods", 0), 1.05),
        Verdict("reconciles", ours["processes"]["operator"]["reconciles"], 5),
        Verdict("CPU of the API server, to that of a Pod", api_server_ms / pod_ms, 2.3),
        Verdict("CPU of the operator over a whole life, to that", operator_ms / pod_ms, 1.1),
        Verdict(
            "placed a second, to Pods bound", ours["rates"]["placed"] / pods["rates"]["placed"], 0.4, at_least=True
        ),
    )


def _mean_cpu_ms(runs: Sequence[Figures], target: str, process: str, period: str) -> float:
    """A shared host's speed can halve between bursts. Two medians may then come from a slow and a fast one."""
    return fmean(run["processes"][process][f"cpu_ms_{period}"] for run in runs if run["target"] == target)


def main() -> None:
    """Print the results for a bench.json, and exit with 1 if a limit is exceeded."""
    found = verdicts(json.loads(Path(sys.argv[1]).read_text()))
    print(*found, sep="\n")
    sys.exit(0 if all(each.holds for each in found) else 1)


if __name__ == "__main__":
    main()
