"""Holds the running sums from which `usage.py` estimates a node's usage of one resource."""

from bisect import insort
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import NamedTuple

from sandberth.core.accounting.learning import LearnedUsage
from sandberth.core.accounting.profiles import RESOURCES, Profile, Resource


class Breakdown(NamedTuple):
    """Divides a node's measured usage between its Sandboxes and the background, which is everything else."""

    total: int = 0
    background: int = 0
    by_sandbox: Mapping[str, int] = MappingProxyType({})  # By attempt ID.
    inflation: float = 1.0  # The reported figures were divided by this, because they exceeded the total.


@dataclass(slots=True)
class UsageSums:
    learned: LearnedUsage = field(compare=False)  # All nodes share it.
    breakdown: Breakdown = field(default=Breakdown(), compare=False)
    measured: int = 0  # The last figures of the Sandboxes and warm Pods that are still there.
    # The figures of the young Sandboxes in ascending order, with 0 for those that have none yet.
    young: dict[Profile, list[int]] = field(default_factory=dict)
    settled: Counter[Profile] = field(default_factory=Counter)

    def add(self, profile: Profile, used: int, *, settled: bool, warm: bool) -> None:
        self.measured += used
        if settled:
            self.settled[profile] += 1
        elif not warm:
            insort(self.young.setdefault(profile, []), used)

    def remove(self, profile: Profile, used: int, *, settled: bool, warm: bool) -> None:
        self.measured -= used
        if settled:
            self.settled[profile] -= 1
            if not self.settled[profile]:
                del self.settled[profile]
        elif not warm:
            self.young[profile].remove(used)
            if not self.young[profile]:
                del self.young[profile]


def unshared_sums() -> dict[Resource, UsageSums]:
    return {resource: UsageSums(LearnedUsage(resource)) for resource in RESOURCES}
