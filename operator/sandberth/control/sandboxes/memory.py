"""Holds what the operator remembers about a Sandbox between two reconciles.

It may be lost at any moment. A restart recovers everything essential from the Sandbox's status and its Pod.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from sandberth.control.queue.backoff import Backoff, ExcludedNodes
from sandberth.control.scheduling.attempt import Attempts, PodTimer
from sandberth.control.scheduling.warmstart import Hit
from sandberth.core.fit import Requirements


@dataclass(slots=True)
class PlacingMemory:
    """Holds what `placing.py` has derived from the spec."""

    requirements: Requirements | None = None
    checked_generation: int = 0
    made_from: tuple[int, int] | None = None  # The last Pod was built from this generation and fingerprint.
    root_is_forbidden: bool = False  # The Pod Security level of the namespace has rejected root.
    waits_since_s: float | None = None  # No node was found since then.

    def requirements_for(self, generation: int) -> Requirements | None:
        """Return the requirements if they were computed for this generation."""
        return self.requirements if self.checked_generation == generation else None

    def forget_requirements(self) -> None:
        """Drop the requirements, which are large and are needed only until there is a Pod."""
        self.requirements = None


@dataclass(slots=True)
class ClaimMemory:
    """Holds how far `claims.py` has come with a warm Pod."""

    hit: Hit | None = None  # The status is to name this Pod, as long as the Sandbox has `hit_version`.
    hit_version: int = 0
    hand_over: PodTimer = field(default_factory=PodTimer)
    claimed_s: float | None = None
    rejection: str = ""  # After one rejected claim the Sandbox starts cold.
    missed_attempt: int = 0  # This attempt got no warm Pod, and `miss_message` says why.
    miss_message: str = ""

    def forget_hit(self) -> None:
        """Drop the chosen warm Pod."""
        self.hit = None


@dataclass(slots=True)
class PodMemory:
    """Holds what `pods.py` has observed of the Sandbox's Pods."""

    has_run: bool = False
    taken_by: str | None = None  # This says why the Pod is being removed, if that is known.
    unschedulable: PodTimer = field(default_factory=PodTimer)


@dataclass(slots=True)
class SandboxMemory:
    """Groups the records of one Sandbox."""

    attempts: Attempts
    backoff: Backoff = field(default_factory=Backoff)
    excluded: ExcludedNodes = field(default_factory=ExcludedNodes)
    placing: PlacingMemory = field(default_factory=PlacingMemory)
    claim: ClaimMemory = field(default_factory=ClaimMemory)
    pod: PodMemory = field(default_factory=PodMemory)
    deleted_pod_uid: str | None = None  # The delete of this Pod was answered.
    deleted_version: int | None = None  # The delete of this version of the Sandbox was answered.
    ended_s: float | None = None  # The TTL counts from here.
    pending_written_s: float = 0.0

    def reset_for_suspension(self) -> None:
        """Forget the current attempt and end all pauses, so that a resume starts at once."""
        self.claim.forget_hit()
        self.placing.forget_requirements()
        self.backoff.end()
        self.attempts.record = self.pod.taken_by = None


class Memories(dict[str, SandboxMemory]):
    """Maps the UID of each Sandbox to its memory."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s

    def ensure(self, uid: str) -> SandboxMemory:
        """Return the memory of a Sandbox, creating it if needed."""
        if uid not in self:
            self[uid] = SandboxMemory(Attempts(self._now_s()))
        return self[uid]
