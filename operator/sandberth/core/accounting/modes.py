"""Defines the four accounting modes. Status fields and metrics call the mode `view`."""

from enum import StrEnum


class AccountingMode(StrEnum):
    """Selects the accounting mode: how a node's load is added up for its score."""

    METRICS = "metrics"
    IN_PROGRESS = "in-progress"
    OPTIMISTIC = "optimistic"
    RECONCILED = "reconciled"


def corrected_sum(mode: AccountingMode, reported: int, in_progress: int, delta: int) -> int:
    """Return a node's reported amount with the corrections of the accounting mode, but at least 0."""
    amount = reported
    if mode is not AccountingMode.METRICS:
        amount += in_progress
    if mode is AccountingMode.OPTIMISTIC:
        amount += delta
    return max(0, amount)
