"""Checks the goals of `schedulerName: sandberth` in the bench.json files of `--compare scored-pod,pod`."""

import json
import sys
from collections.abc import Sequence
from pathlib import Path
from statistics import median

from tests.long.bench.gate import Figures, Verdict

MAX_CV_RATIO = 0.25  # Runs give 0.09 to 0.13. Counting a Pod both by its size and by its usage gives 0.5.
MIN_SPEED_RATIO = 0.65  # Runs give 0.77 to 0.96, so this catches only a loss of about a third.


def verdicts(runs: Sequence[Figures]) -> tuple[Verdict, ...]:
    """Return the median ratio of the pairs for each goal. The two runs of a pair follow each other."""

    def ratio(kind: str, group: str, figure: str) -> float:
        of_kind = [run for run in runs if run["kind"] == kind]
        plain = {run["repeat"]: run for run in of_kind if run["target"] == "pod"}
        scored = [run for run in of_kind if run["target"] == "scored-pod"]
        return float(median(run[group][figure] / plain[run["repeat"]][group][figure] for run in scored))

    # Only the waves are sure to meet reports with the new Pods' usage, and only the bursts run at full speed.
    cv = ratio("waves", "nodes", "cv_real")
    speed = ratio("burst", "rates", "placed")
    return (
        Verdict("CV of real load, relative to kube-scheduler alone", cv, MAX_CV_RATIO),
        Verdict("Pods placed per second, relative to it", speed, MIN_SPEED_RATIO, at_least=True),
    )


def main() -> None:
    found = [(path, each) for path in sys.argv[1:] for each in verdicts(json.loads(Path(path).read_text())["runs"])]
    for path, verdict in found:
        print(f"{verdict}  {path}")
    sys.exit(0 if all(verdict.holds for _, verdict in found) else 1)


if __name__ == "__main__":
    main()
