"""Builds benchmark records, Pods and runs with default values for tests."""

from collections.abc import Sequence
from typing import Any

from sandberth.lab.bench.summary import Run
from sandberth.lab.burst.milestones import Milestones
from sandberth.lab.burst.recorder import SeenPod


def a_record(name: str = "a", begin: float = 0.0, **changes: Any) -> Milestones:
    """Return the record of an object that was placed after 0.1 s, ran after 0.2 s and was ready after 0.3 s."""
    stages: dict[str, Any] = {
        "submitted": begin,
        "created": begin,
        "pod_created": begin + 0.1,
        "placed": begin + 0.1,
        "running": begin + 0.2,
        "ready": begin + 0.3,
        "node": "node-1",
        "millicores": 100,
        "pods": 1,
        "tries": 1,
    }
    return Milestones(name, begin, **(stages | changes))


def a_run(records: Sequence[Milestones], **changes: Any) -> Run:
    values: dict[str, Any] = {"target": "sandbox", "kind": "burst", "repeat": 0, "records": records}
    return Run(**(values | changes))


def a_pod(name: str = "a", uid: str = "pod-1", **changes: Any) -> SeenPod:
    values: dict[str, Any] = {"uid": uid, "namespace": "here", "name": name, "resource_version": 1}
    return SeenPod(**(values | changes))
