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
    submitted: float | None = None  # the create was sent
    created: float | None = None  # the API server's response to it
    pod_created: float | None = None  # the Pod's first event
    placed: float | None = None  # the first event that shows the Pod with its node
    running: float | None = None  # the Pod's phase
    ready: float | None = None  # as the object's own status says
    deleted: float | None = None  # the response to the delete
    gone: float | None = None  # the object and its Pods
    node: str = ""  # of the newest Pod
    millicores: int = 0  # the nominal size if a Pod states one, else what it requests; --cpu with --no-requests
    pods: int = 0  # how many it has had, one after another or at once
    doubled: bool = False  # whether two Pods existed at once
    warm: bool = False  # whether its newest Pod was running before the create was sent
    tries: int = 0  # creates sent
    error: str = ""  # why it was not created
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
