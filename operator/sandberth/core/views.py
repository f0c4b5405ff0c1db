"""The four accounting modes. Status fields and metrics call the mode `view`."""

from enum import StrEnum
from typing import TypeVar

Number = TypeVar("Number", int, float)


class View(StrEnum):
    """Which sum of the ledger the score uses."""

    METRICS = "metrics"
    IN_PROGRESS = "in-progress"
    OPTIMISTIC = "optimistic"
    RECONCILED = "reconciled"


def view_sum(
    view: View, *, trusted: bool, reconciled: Number, reported: Number, in_progress: Number, delta: Number
) -> Number:
    """Return the sum for `view`, never below 0. All parts have the same unit; integers stay integers.

    Without a `trusted` report, every mode uses the reconciled sum.
    """
    if view is View.RECONCILED or not trusted:
        return reconciled
    amount = reported
    if view is not View.METRICS:
        amount += in_progress
    if view is View.OPTIMISTIC:
        amount += delta
    return max(0, amount)
