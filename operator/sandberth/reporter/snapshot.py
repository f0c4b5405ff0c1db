"""Builds a snapshot of one node's allocations and its report.

Both reporters share this module, so it has no I/O and no HTTP client. `writing.py` orders and writes reports.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from sandberth.core.quantity import format_bytes, format_cpu
from sandberth.core.resources import ZERO, Resources
from sandberth.kube.api.store import Store
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.reportlines import MAX_REPORTED_SANDBOXES, format_line

MAX_LINE_LENGTH = 128


@dataclass(frozen=True, slots=True)
class NodeSnapshot:
    """A node's resource totals and its list of Sandboxes, taken at the same instant.

    If `complete`, `allocated` minus the listed Sandboxes is what other Pods hold. A list that is too long is
    truncated, but the totals are not.
    """

    # The nominal sizes of the node's Sandboxes, plus the effective requests of all its other Pods.
    allocated: Resources
    requested: Resources  # The sum of the effective requests of all Pods on the node.
    pods: int
    sandboxes: tuple[str, ...]
    complete: bool


def take_snapshot(pods: Iterable[PodFacts]) -> NodeSnapshot:
    """Return the allocations of one node's pods. Ended pods do not count."""
    allocated_cpu = allocated_memory = requested_cpu = requested_memory = count = 0
    lines: dict[str, str] = {}  # Maps the attempt ID of each Sandbox Pod to the Pod's entry in the node report.
    for pod in pods:
        if pod.terminal:
            continue
        count += 1
        requested = pod.requests
        requested_cpu += requested.cpu_millicores
        requested_memory += requested.memory_bytes
        line, size = _line(pod)
        if line is not None and lines.setdefault(pod.attempt_id or "", line) is not line:
            # Two Pods have the same attempt ID, but a node report may list each ID only once. Count the second Pod by
            # its requests, like a Pod that belongs to no Sandbox.
            size = requested.size
        allocated_cpu += size.cpu_millicores
        allocated_memory += size.memory_bytes
    return NodeSnapshot(
        allocated=Resources(allocated_cpu, allocated_memory),
        requested=Resources(requested_cpu, requested_memory),
        pods=count,
        sandboxes=tuple(sorted(lines.values())[:MAX_REPORTED_SANDBOXES]),
        complete=len(lines) <= MAX_REPORTED_SANDBOXES,
    )


def _line(pod: PodFacts) -> tuple[str | None, Resources]:
    """Return a Pod's entry in the report's list of Sandboxes (None for other Pods), and the size to count for it.

    Any Pod author can set labels and annotations. An empty attempt ID or an absurd size would invalidate the whole
    report, so such a pod counts as an ordinary pod.
    """
    requested = pod.requests.size
    if not pod.attempt_id:
        return None, requested
    line = format_line(pod.attempt_id, pod.nominal.cpu_millicores, pod.nominal.memory_bytes)
    return (line, pod.nominal) if len(line) <= MAX_LINE_LENGTH else (None, requested)


def usage_by_attempt(pods: Iterable[PodFacts], by_pod: Mapping[str, int]) -> dict[str, int]:
    """Return the usage by attempt ID, from that by Pod UID. If a Pod is given twice, the later version counts."""
    latest = {pod.uid: pod for pod in pods if pod.uid in by_pod}
    figures: dict[str, int] = {}
    for pod in latest.values():
        line, _ = _line(pod)
        if line is not None and len(figures) < MAX_REPORTED_SANDBOXES:
            figures.setdefault(pod.attempt_id or "", by_pod[pod.uid])
    return figures


def usage_of_plain_pods(pods: Iterable[PodFacts], by_pod: Mapping[str, int]) -> dict[str, int] | None:
    """Return the usage of the other Pods that the extender may have scored by UID, or None if there are none."""
    latest = {pod.uid: pod for pod in pods}
    uids = [uid for uid, pod in latest.items() if pod.has_custom_scheduler and not pod.attempt_id]
    if not uids:
        return None
    measured = [uid for uid in uids if uid in by_pod]
    return {uid: by_pod[uid] for uid in measured[:MAX_REPORTED_SANDBOXES]}


def report_body(
    snapshot: NodeSnapshot, node_uid: str, allocatable: Resources, used: Resources | None, *, interval_seconds: float
) -> dict[str, Any]:
    """Return `status.report` without its epoch and sequence number. `used` is None if the node's usage is unknown."""
    report: dict[str, Any] = {
        "intervalSeconds": interval_seconds,
        "complete": snapshot.complete,
        "reportedAt": datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
        "nodeUID": node_uid,
        "allocated": _amounts(snapshot.allocated),
        "requested": _amounts(snapshot.requested),
        "pods": snapshot.pods,
        "sandboxes": snapshot.sandboxes,
    }
    if allocatable != ZERO:
        report["capacity"] = _amounts(allocatable)
    if used is not None:
        report["used"] = _amounts(used)
    return report


def _amounts(resources: Resources) -> dict[str, str]:
    return {"cpu": format_cpu(resources.cpu_millicores), "memory": format_bytes(resources.memory_bytes)}


class PodsByNode:
    """Index of a store's bound, unfinished pods by node name, so that a report reads only its node's pods."""

    def __init__(self, store: Store[PodFacts]) -> None:
        self._nodes: dict[str, dict[str, PodFacts]] = {}
        for pod in store:
            self._change(None, pod)
        store.subscribe(self._change)

    def on(self, node_name: str) -> Iterator[PodFacts]:
        """Return the pods bound to a node. Consume the result before the next `await`."""
        return iter(self._nodes.get(node_name, {}).values())

    def _change(self, old: PodFacts | None, new: PodFacts | None) -> None:
        if old is not None and (pods := self._nodes.get(old.node_name)) is not None:
            pods.pop(old.uid, None)
            if not pods:
                del self._nodes[old.node_name]
        if new is not None and new.node_name and new.bound and not new.terminal:
            self._nodes.setdefault(new.node_name, {})[new.uid] = new
