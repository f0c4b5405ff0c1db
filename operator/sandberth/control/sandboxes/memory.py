"""In-memory state of a Sandbox: the open attempt, backoff, and excluded nodes.

It may be lost at any moment. A restart recovers everything essential from the Sandbox's status and its Pod.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf

from sandberth.control.scheduling.attempt import Attempts
from sandberth.control.scheduling.warmstart import Hit

LONGEST_EXCLUSION_SECONDS = 300.0


@dataclass(slots=True)
class Exclusion:
    """Excludes a node that rejected a Sandbox.

    The exclusion ends after `until_s` if the node has changed. It always ends at `expires_s`, because the API does not
    show every shortage.
    """

    until_s: float
    changes: int | None  # the node's counter at the rejection; None: set once the Pod is gone
    # The spec that kube-scheduler could not bind (another one may try at once); None if a kubelet rejected it.
    fingerprint: int | None = None
    expires_s: float = inf  # after kube-scheduler's failure set only when no other node is left to try

    def is_over(self, now_s: float, changes: int, fingerprint: int) -> bool:
        """Return whether the Sandbox, with this spec now and without a Pod, may try the node again."""
        if self.fingerprint not in {None, fingerprint} or now_s >= self.expires_s:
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
    made_from: tuple[int, int] | None = None  # generation and fingerprint of the last create's spec
    root_is_forbidden: bool = False  # by the Pod Security level of its namespace
    rejections: int = 0  # definite rejections in a row by namespace or policy
    rejected_reason: str = ""
    rejected_fingerprint: int = 0  # a corrected spec ends the backoff; a renewal does not
    retry_at_s: float = 0.0
    excluded: dict[str, Exclusion] = field(default_factory=dict)  # Node UID -> until when
    node_rejections: int = 0
    unschedulable: tuple[str, float] | None = (
        None  # UID of an unbound Pod, and since when kube-scheduler cannot bind it
    )
    unschedulables: int = 0  # Pods in a row that kube-scheduler could not bind
    retry_unschedulable_at_s: float = 0.0  # when their nodes may be tried again, if no other is left
    last_node_rejection: str = ""  # the message of the last rejection by a node
    counted_pod: str | None = None  # UID of the last Pod that was counted as rejected or failed
    failed_starts: int = 0  # Pods that failed before running, through their own fault
    lost_attempt: int = 0  # the number of the last attempt that was counted as lost
    losses: int = 0  # lost attempts with little time between them
    lost_at_s: float = 0.0
    taken_by: str | None = None  # why its Pod is being removed, if known
    next_attempt_at_s: float = 0.0  # the earliest time to replace a lost Pod
    delete_sent: str | None = None  # UID of the Pod whose delete was answered
    deleted_version: int | None = None  # of the Sandbox, once its own delete was answered
    pending_written_s: float = 0.0
    claim: tuple[int, Hit] | None = None  # the version of the Sandbox, and the warm Pod that its status is to name
    hand_over: tuple[str, float] | None = None  # UID of the warm Pod, and when its first patch was sent
    claimed_s: float | None = None  # when the warm Pod was handed over
    claim_rejection: str = ""  # after one rejected claim the Sandbox starts cold
    miss: tuple[int, str] | None = None  # the number of a cold attempt, and why it got no warm Pod


class Memories(dict[str, SandboxMemory]):
    """The memory of all Sandboxes, by UID."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s

    def of(self, uid: str) -> SandboxMemory:
        """Return the memory of a Sandbox, creating it if needed."""
        if uid not in self:
            self[uid] = SandboxMemory(first_seen_s=self._now_s())
        return self[uid]
