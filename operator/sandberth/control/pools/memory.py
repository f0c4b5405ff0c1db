"""In-memory state of a pool: open creates, backoff and timers. It may be lost at any moment."""

from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from sandberth.control.scheduling.attempt import Attempts


class Problem(NamedTuple):
    """Why a pool is not full: reason and message for its condition."""

    reason: str
    message: str


@dataclass(slots=True)
class PoolMemory:
    """The memory of one pool."""

    generation: int = 0  # that the backoff belongs to
    last_slot: int = 0
    creates: list[Attempts] = field(default_factory=list)  # with an unknown outcome
    born_s: dict[str, float] = field(default_factory=dict)  # Pod UID -> its creation by the monotonic clock
    ready_s: dict[str, float] = field(default_factory=dict)  # Pod UID -> since when it is ready; maxAge counts from it
    deleted: dict[str, int] = field(default_factory=dict)  # Pod UID -> the version that a delete was sent for
    avoided: dict[str, float] = field(default_factory=dict)  # UID of a node that did not run a Pod -> until when
    problem: Problem | None = None  # of the last create
    rejections: int = 0  # rounds of creates in a row that failed
    retry_at_s: float = 0.0
    pod_failure: str = ""
    pod_failures: int = 0  # rounds of Pods that failed with little time between them
    pod_failed_s: float = -inf
    deleted_for_room: int = 0  # outdated Pods, since the last successful create
    root_is_forbidden: bool = False  # by the Pod Security level of the namespace
    launcher_checked_s: float = -inf
    status_written_s: float = -inf
    errors: int = 0  # failed reconciles in a row

    def start_over(self, generation: int) -> None:
        """End the backoff, because the spec has changed."""
        self.generation, self.problem, self.pod_failure, self.retry_at_s = generation, None, "", 0.0
        self.rejections = self.pod_failures = self.deleted_for_room = 0
        self.root_is_forbidden = False
        self.avoided.clear()
