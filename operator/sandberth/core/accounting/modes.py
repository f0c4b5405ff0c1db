"""Defines the four accounting modes. Status fields and metrics call the mode `view`."""

from enum import StrEnum


class AccountingMode(StrEnum):
    """Selects the accounting mode: how a node's load is added up for its score."""

    METRICS = "metrics"
    IN_PROGRESS = "in-progress"
    OPTIMISTIC = "optimistic"
    RECONCILED = "reconciled"
