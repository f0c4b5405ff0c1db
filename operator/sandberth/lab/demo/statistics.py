"""The results of one burst, and the checks that they must pass."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from sandberth.core.evenness import coefficient_of_variation
from sandberth.core.wording import counted

UNEVEN_CV_COUNT = 0.4
EVEN_CV_COUNT = 0.05
EVEN_CV_ALLOCATED = 0.025


@dataclass(frozen=True, slots=True)
class BurstResult:
    """The result of the burst in one accounting mode. Per-node values are in the order of `nodes`."""

    setting: str
    nodes: tuple[str, ...]
    counts: tuple[int, ...]  # The number of Sandboxes on each node.
    # How much the nodes differ in the fraction of CPU taken by Sandboxes' nominal sizes and other Pods' requests.
    cv_allocated: float
    asked: int
    running: int
    seconds: float  # The time from submitting the first Sandbox until the last one is Running.
    # The longest delay between the planned and the actual time of submitting a Sandbox.
    applied_late_seconds: float = 0.0
    faults: tuple[str, ...] = ()  # Messages about Sandboxes that are lost, duplicated or on the wrong node.

    @property
    def cv_count(self) -> float:
        return coefficient_of_variation(self.counts)

    def as_json(self) -> dict[str, Any]:
        """Return this accounting mode's entry in demo.json."""
        return {
            "cv_count": round(self.cv_count, 4),
            "cv_allocated": round(self.cv_allocated, 4),
            "max": max(self.counts, default=0),
            "min": min(self.counts, default=0),
            "counts": list(self.counts),
            "running": self.running,
            "seconds": round(self.seconds, 2),
        }


def failures(outcomes: Iterable[BurstResult]) -> list[str]:
    """Return a message for each result that differs from what its accounting mode should achieve."""
    found: list[str] = []
    for outcome in outcomes:
        name = outcome.setting
        spread = outcome.cv_count
        allocated = outcome.cv_allocated
        if outcome.running != outcome.asked:
            found.append(f"{name}: {outcome.running} of {counted(outcome.asked, 'Sandbox', 'Sandboxes')} Running")
        found += [f"{name}: {fault}" for fault in outcome.faults]
        if name == "off":
            if spread < UNEVEN_CV_COUNT:
                found.append(
                    f"off: no overloaded nodes, the CV of the counts is {spread:.3f}, not {UNEVEN_CV_COUNT} or more"
                )
            continue
        if spread > EVEN_CV_COUNT:
            found.append(f"{name}: the CV of the counts is {spread:.4f}, above {EVEN_CV_COUNT}")
        if allocated > EVEN_CV_ALLOCATED:
            found.append(f"{name}: the CV of what is allocated is {allocated:.4f}, above {EVEN_CV_ALLOCATED}")
    return found
