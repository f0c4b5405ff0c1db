"""Defines a node's load report, how reports are ordered, and when they expire."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from sandberth.core.resources import ZERO, Resources

USAGE_EXPIRES_AFTER_INTERVALS = 3
REPORT_EXPIRES_AFTER_INTERVALS = 10
DEFAULT_INTERVAL_SECONDS = 20.0


class Freshness(StrEnum):
    """Says how far a node's last report can be trusted, judged by how long ago the operator first saw it."""

    FRESH = "Fresh"
    USAGE_EXPIRED = "UsageExpired"
    STALE = "Stale"
    NO_REPORT = "NoReport"


@dataclass(frozen=True, slots=True)
class Report:
    """Holds an atomic snapshot of a node. The sizes of the listed `sandboxes` are part of `allocated`.

    `history` is the UID of the NodeCapacity object that carried the report. Reports of one object are ordered by
    (epoch, sequence), and a re-created object starts a new history.
    """

    history: str
    epoch: int
    sequence: int
    node_uid: str
    interval_seconds: float = DEFAULT_INTERVAL_SECONDS
    complete: bool = True
    allocated: Resources = ZERO
    used: Resources | None = None
    # The size of each sandbox on the node, by attempt ID.
    sandboxes: Mapping[str, Resources] = field(default_factory=dict)
    # The part of the usage that each one has, if the reporter can tell. Some may have ended since.
    sandbox_memory: Mapping[str, int] | None = None
    sandbox_cpu: Mapping[str, int] | None = None  # In millicores.
    # The same for the other Pods of any scheduler but the default one, by UID.
    pod_memory: Mapping[str, int] | None = None
    pod_cpu: Mapping[str, int] | None = None
    system_cpu: int | None = None  # What is used outside all Pods.
    pods: int = 0

    @property
    def version(self) -> tuple[int, int]:
        """Return the epoch and sequence number, which order reports. The clocks of nodes may be wrong."""
        return self.epoch, self.sequence

    @property
    def usage_expires_after_seconds(self) -> float:
        """Return how long the reported usage is fresh, from when the report was first seen.

        After that its node may get a penalty, but the usage still counts until it is ten minutes old. See
        `MEASUREMENT_TTL_SECONDS` in `core/usage/node.py`.
        """
        return USAGE_EXPIRES_AFTER_INTERVALS * self._interval_seconds

    @property
    def expires_after_seconds(self) -> float:
        """Return how long after it was first seen the report expires, which makes its node a fallback node."""
        return REPORT_EXPIRES_AFTER_INTERVALS * self._interval_seconds

    @property
    def _interval_seconds(self) -> float:
        return self.interval_seconds if self.interval_seconds > 0 else 1.0
