"""The life of one object of a run, as one client saw it."""

from dataclasses import dataclass, field
from typing import Any

STAGES = ("submitted", "created", "pod_created", "placed", "running", "ready", "deleted", "gone")


@dataclass(slots=True)
class Milestones:
    """Times in seconds since the run began, all of one clock; None = not seen.

    A stage is the moment in which this client knew of it: the watch event of a Pod may come before the response to the
    create that caused it, so a later stage may have the smaller time.
    """

    name: str
    due: float = 0.0
    submitted: float | None = None  # When the create request was sent.
    created: float | None = None  # When the response to the create request arrived.
    pod_created: float | None = None  # When the first watch event for the Pod arrived.
    placed: float | None = None  # When a watch event first showed the Pod with a node.
    running: float | None = None  # When the Pod's phase was first seen as Running.
    ready: float | None = None  # When the object's own status first showed it as ready.
    deleted: float | None = None  # When the response to the delete request arrived.
    gone: float | None = None  # When both the object and its Pods had disappeared.
    node: str = ""  # The node of the object's newest Pod.
    # The Pod's CPU size before overcommit if it states one, else its request. With --no-requests it is --cpu.
    millicores: int = 0
    pods: int = 0  # The total number of Pods that the object has had.
    doubled: bool = False  # whether two Pods existed at once
    warm: bool = False  # whether its newest Pod was running before the create was sent
    tries: int = 0  # The number of create requests sent for this object.
    error: str = ""  # The error message if the object could not be created.
    live_pods: set[str] = field(default_factory=set)

    def between(self, first: str, second: str) -> float | None:
        """Return the seconds from one stage to another, None if one of them was not seen."""
        begin, end = getattr(self, first), getattr(self, second)
        return None if begin is None or end is None else float(end - begin)

    def as_json(self) -> dict[str, Any]:
        """Return one line of the JSONL file."""
        times = {stage: _rounded(getattr(self, stage)) for stage in ("due", *STAGES)}
        line: dict[str, Any] = {"name": self.name, "node": self.node, **times, "millicores": self.millicores}
        line |= {"pods": self.pods, "tries": self.tries} | ({"warm": True} if self.warm else {})
        return line | ({"doubled": True} if self.doubled else {}) | ({"error": self.error} if self.error else {})


def _rounded(seconds: float | None) -> float | None:
    return None if seconds is None else round(seconds, 6)
