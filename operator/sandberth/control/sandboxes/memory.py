"""What the operator remembers of a Sandbox beyond its objects: the attempt under way, pauses, nodes that refused.

All of it may be lost at any moment: a restart finds everything that matters in the Sandbox's status and its Pod.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf

from sandberth.control.scheduling.attempt import Attempts
from sandberth.core.fit import Requirements

LONGEST_EXCLUSION_SECONDS = 300.0


@dataclass(slots=True)
class Exclusion:
    """Keeps a Sandbox from a node that refused it.

    It may try the node again after `until_s` if something on the node has changed since, and after `expires_s` in any
    case: what a node lacks does not always show.
    """

    until_s: float
    changes: int | None  # of the node at the refusal; None: to be noted once the Sandbox's own Pod has gone
    # Of the Sandbox that kube-scheduler could not bind (a corrected one may try at once); None: a kubelet refused.
    generation: int | None = None
    expires_s: float = inf  # after kube-scheduler's failure set only when no other node is left to try

    def is_over(self, now_s: float, changes: int, generation: int) -> bool:
        """Return whether the Sandbox, of this generation now and without a Pod, may try the node again."""
        if self.generation not in {None, generation} or now_s >= self.expires_s:
            return True
        if self.changes is None:
            self.changes = changes
        return now_s >= self.until_s and changes != self.changes


@dataclass(slots=True)
class SandboxMemory(Attempts):
    """The memory of one Sandbox."""

    has_run: bool = False
    ended_s: float | None = None  # when its TTL began
    waits_since_s: float | None = None  # since when no node was found for it
    made_from: tuple[int, int] | None = None  # generation and substance of the spec that the last create was made from
    root_is_forbidden: bool = False  # by the Pod Security level of its namespace
    refusals: int = 0  # definite refusals in a row by namespace or policy
    refused_reason: str = ""
    refused_generation: int = 0
    retry_at_s: float = 0.0
    excluded: dict[str, Exclusion] = field(default_factory=dict)  # Node UID -> until when
    node_refusals: int = 0
    unschedulable: tuple[str, float] | None = (
        None  # UID of an unbound Pod, and since when kube-scheduler cannot bind it
    )
    unschedulables: int = 0  # Pods in a row that kube-scheduler could not bind
    retry_unschedulable_at_s: float = 0.0  # when their nodes may be tried again, where no other is left
    last_node_refusal: str = ""  # what the last node that refused said
    counted_pod: str | None = None  # UID of the last Pod that was counted as refused or failed
    failed_starts: int = 0  # Pods that failed before running for a cause of their own
    lost_attempt: int = 0  # the number of the last attempt that was counted as lost
    losses: int = 0  # lost attempts with little time between them
    lost_at_s: float = 0.0
    taken_by: str | None = None  # who or what takes its Pod away, as far as that is told
    next_attempt_at_s: float = 0.0  # not before this moment is a lost Pod replaced
    requirements: tuple[int, Requirements] | None = None  # (generation, what it asks for)
    delete_sent: str | None = None  # UID of the Pod whose delete was answered
    pending_written_s: float = 0.0


class Memories(dict[str, SandboxMemory]):
    """The memory of all Sandboxes, by UID."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s

    def of(self, uid: str) -> SandboxMemory:
        """Return the memory of a Sandbox, a new one at first sight."""
        if uid not in self:
            self[uid] = SandboxMemory(first_seen_s=self._now_s())
        return self[uid]
