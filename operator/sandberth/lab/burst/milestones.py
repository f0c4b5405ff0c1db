"""The times at which the benchmark saw one object reach each stage, from its creation to its removal."""

from dataclasses import dataclass, field
from typing import Any

from sandberth.lab.statistics import rounded

STAGES = ("submitted", "created", "pod_created", "placed", "running", "ready", "deleted", "gone")


@dataclass(slots=True)
class Milestones:
    """When one object reached each stage, in seconds since the run began. None means that it was not observed.

    Each time is when the benchmark learned of the stage. A Pod's watch event may arrive before the response to the
    create request that caused it, so a later stage may have an earlier time.
    """

    name: str
    due: float = 0.0
    uid: str = ""
    created_version: int = 0  # The resourceVersion in the response to the create request.
    submitted: float | None = None  # When the create request was sent.
    created: float | None = None  # When the response to the create request arrived.
    pod_created: float | None = None  # When the first watch event for the Pod arrived.
    placed: float | None = None  # When a watch event first showed the Pod with a node.
    running: float | None = None  # When the Pod's phase was first seen as Running.
    ready: float | None = None  # When the benchmarked object's own status first showed it as ready.
    deleted: float | None = None  # When the response to the delete request arrived.
    gone: float | None = None  # When both the benchmarked object and its Pods had disappeared.
    node: str = ""  # The node of the benchmarked object's newest Pod.
    # The CPU that the benchmark results count for the Pod: its nominal size, or else its request. With --no-requests,
    # the value comes from --cpu.
    millicores: int = 0
    pods: int = 0
    doubled: bool = False  # Whether the benchmarked object ever had two Pods at once.
    # Whether the benchmarked object started warm: its newest Pod was running before the object's create request.
    warm: bool = False
    tries: int = 0
    error: str = ""
    live_pods: set[str] = field(default_factory=set)

    def between(self, first: str, second: str) -> float | None:
        """Return the seconds between two stages of the object, or None if either was not observed."""
        begin = getattr(self, first)
        end = getattr(self, second)
        return None if begin is None or end is None else float(end - begin)

    def as_json(self) -> dict[str, Any]:
        """Return the object's entry in bench.jsonl."""
        times = {stage: rounded(getattr(self, stage)) for stage in ("due", *STAGES)}
        line: dict[str, Any] = {"name": self.name, "node": self.node, **times, "millicores": self.millicores}
        line |= {"pods": self.pods, "tries": self.tries} | ({"warm": True} if self.warm else {})
        return line | ({"doubled": True} if self.doubled else {}) | ({"error": self.error} if self.error else {})
