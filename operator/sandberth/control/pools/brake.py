"""Slows down a pool that keeps deleting the Pods that it has just created, as it does if two rules disagree.

A new Pod is on probation until it has been ready for a while. If its pool deletes it before that, and nothing else
explains why, it was wasted. The pool may create

    allowance = budget - wasted Pods - Pods on probation

more Pods. The budget covers all that a healthy pool has on probation, and waste is forgiven at a steady rate. So a loop
costs the budget once, and then a tenth of it a minute. A claim ends a Pod's probation, so it is replaced at once.

`probation.py` says which Pods have passed. This module does no I/O.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from sandberth.core.placement.fleet import Node

_BUDGET_PER_WANTED_POD = 2
_MIN_BUDGET = 8
_BUDGET_FORGIVEN_SECONDS = 600.0
_RELEASE_AFTER_SECONDS = 60.0  # This bridges the moments in which a braked pool may create a Pod.


class Suspect(NamedTuple):
    """Describes a Pod that has not yet shown that its pool wants it."""

    node: Node | None
    objection: str  # Why its pool would delete it.


@dataclass(slots=True)
class Brake:
    last_objection: str = ""  # For the pool's condition: why it deleted the last of its wasted Pods.
    _on_probation: dict[str, int | None] = field(default_factory=dict)  # The version of each Pod's node, by its UID.
    _wasted: float = 0.0
    _budget: int = _MIN_BUDGET
    _reviewed_s: float = 0.0
    _held_back_s: float = -inf

    @property
    def allowance(self) -> int:
        return max(0, int(self._budget - self._wasted - len(self._on_probation)))

    @property
    def is_engaged(self) -> bool:
        return self._reviewed_s - self._held_back_s < _RELEASE_AFTER_SECONDS

    def put_on_probation(self, pod_uid: str, node: Node | None) -> None:
        self._on_probation[pod_uid] = _version_of(node)

    def review(self, suspects: Mapping[str, Suspect], unwanted_uids: Iterable[str], wanted: int, now_s: float) -> None:
        """End the probation of all but the suspects, and count those as wasted that the pool is about to delete."""
        self._budget = _MIN_BUDGET + _BUDGET_PER_WANTED_POD * wanted
        forgiven = self._budget * (now_s - self._reviewed_s) / _BUDGET_FORGIVEN_SECONDS
        self._wasted = max(0.0, self._wasted - forgiven)
        self._reviewed_s = now_s

        # A change of its node, such as a drain, is a good reason to delete a Pod.
        self._on_probation = {
            uid: version
            for uid, version in self._on_probation.items()
            if uid in suspects and _version_of(suspects[uid].node) == version
        }
        for uid in self._on_probation.keys() & unwanted_uids:
            del self._on_probation[uid]
            self._wasted += 1
            self.last_objection = suspects[uid].objection

    def engage(self) -> None:
        """Note that the pool lacks Pods which it may not create."""
        self._held_back_s = self._reviewed_s


def _version_of(node: Node | None) -> int | None:
    return None if node is None else node.fact_changes
