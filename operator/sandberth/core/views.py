"""Defines the four accounting modes. Status fields and metrics call the mode `view`."""

from enum import StrEnum


class View(StrEnum):
    """Selects the sum of the ledger that a node's score uses."""

    METRICS = "metrics"
    IN_PROGRESS = "in-progress"
    OPTIMISTIC = "optimistic"
    RECONCILED = "reconciled"


def view_sum(view: View, reported: int, in_progress: int, delta: int) -> int:
    """Return what one of the three modes that start from a node's report counts. The result is never negative."""
    amount = reported
    if view is not View.METRICS:
        amount += in_progress
    if view is View.OPTIMISTIC:
        amount += delta
    return max(0, amount)
