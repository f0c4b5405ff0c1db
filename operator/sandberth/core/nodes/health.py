"""Finds the nodes on which starts fail. Such a node stays empty, so by its score it would get every Sandbox.

A mistyped image or command fails everywhere. So a failure counts against a node only once the same workload has started
on another, or if it names the node's full disk. Any start on the node clears it. After two such failures the node is
failing, and gets only an occasional try.

A tenant can write a workload that fails on one node alone. So a failing node is closed only to the namespace whose
starts failed there, until those of a second namespace fail too.
"""

from collections import OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

FAILURE_THRESHOLD = 2  # A node is failing once this many Pods have failed to start on it.
_NAMESPACE_THRESHOLD = 2  # A node is closed to all namespaces once the Pods of this many have failed to start on it.
FIRST_PAUSE_SECONDS = 10.0
MAX_PAUSE_SECONDS = 60.0
FAILURE_TTL_SECONDS = 900.0
NO_ADDRESS_GRACE_SECONDS = 30.0  # A healthy node may be without addresses for this long.
_MAX_WORKLOADS = 4096
_MAX_CAUSE_LENGTH = 500


class PodStart(NamedTuple):
    """Describes a Pod that has started or failed to. Pods of one `workload` should start alike on every node."""

    pod_uid: str
    workload: int
    namespace: str
    created_at: str  # The API server's timestamp, which sorts as text.


@dataclass(slots=True, eq=False)
class Health:
    """Holds the evidence against one node, and when it gets its next try."""

    node_uid: str
    is_failing: bool = False
    namespaces: frozenset[str] = frozenset()
    cause: str = ""
    starts: int = 0
    no_address_since_s: float = inf  # When a Pod first got no IP address, if nothing has started here since.
    _failed_pods: set[str] = field(default_factory=set)
    _expires_at_s: float = 0.0
    _is_try_due: bool = False
    _try_at_s: float = 0.0
    _pause_seconds: float = 0.0

    @property
    def fails_for_all(self) -> bool:
        """Whether every namespace must avoid the node."""
        return self.is_failing and len(self.namespaces) >= _NAMESPACE_THRESHOLD

    def fails_for(self, namespace: str) -> bool:
        """Return whether the starts of a namespace are expected to fail here."""
        return self.is_failing and (namespace in self.namespaces or self.fails_for_all)

    def is_closed_to(self, namespace: str) -> bool:
        """Return whether a namespace must not use the node now."""
        return not self._is_try_due and self.fails_for(namespace)

    def count_placement(self, namespace: str, now_s: float) -> None:
        """Close the node again if this placement was its try."""
        if self._is_try_due and self.fails_for(namespace):
            self._pause(min(2 * self._pause_seconds, MAX_PAUSE_SECONDS), now_s)

    def count_failure(self, start: PodStart, cause: str, now_s: float) -> None:
        """Count a failure that was the node's fault."""
        if len(self._failed_pods) < FAILURE_THRESHOLD:
            self._failed_pods.add(start.pod_uid)
        if len(self.namespaces) < _NAMESPACE_THRESHOLD:
            self.namespaces |= {start.namespace}
        self._expires_at_s = now_s + FAILURE_TTL_SECONDS
        if self.is_failing or len(self._failed_pods) == FAILURE_THRESHOLD:
            self.set_failing(self.namespaces, cause, now_s)

    def set_failing(self, namespaces: Iterable[str], cause: str, now_s: float) -> None:
        """Close the node, or update the evidence if it is failing already."""
        if not self.is_failing:
            self._pause(FIRST_PAUSE_SECONDS, now_s)
        self.is_failing = True
        self.namespaces = frozenset(namespaces)
        self.cause = cause
        self._expires_at_s = now_s + FAILURE_TTL_SECONDS

    def clear(self) -> None:
        """Drop the evidence."""
        self.is_failing = False
        self.namespaces = frozenset()
        self.cause = ""
        self._failed_pods.clear()

    def review(self, now_s: float) -> bool:
        """Open the node for a try, or drop old evidence, if it is time. Return whether either happened."""
        if now_s >= self._expires_at_s:
            self.clear()
            return True
        if self.is_failing and not self._is_try_due and now_s >= self._try_at_s:
            self._is_try_due = True
            return True
        return False

    def _pause(self, seconds: float, now_s: float) -> None:
        self._is_try_due = False
        self._pause_seconds = seconds
        self._try_at_s = now_s + seconds


class _Failure(NamedTuple):
    start: PodStart
    cause: str
    starts_before: int  # If `Health.starts` has grown since, something has started there.
    at_s: float


class _Success(NamedTuple):
    health: Health  # Of the node on which the Pod started.
    created_at: str


class StartHistory:
    """Compares the starts of each workload across nodes."""

    def __init__(self) -> None:
        # The failures that no start on another node has confirmed yet, and the newest start, by workload.
        self._unconfirmed: OrderedDict[int, dict[Health, list[_Failure]]] = OrderedDict()
        self._newest: OrderedDict[int, _Success] = OrderedDict()
        self._suspects: set[Health] = set()
        self._changed: set[str] = set()

    def failing(self) -> list[Health]:
        return [health for health in self._suspects if health.is_failing]

    def failed_on(self, workload: int, now_s: float) -> list[Health]:
        """Return the health of the nodes on which a workload has just failed, if it has started nowhere since."""
        by_node = self._unconfirmed.get(workload, {})
        return [health for health, failures in by_node.items() if now_s - failures[-1].at_s < MAX_PAUSE_SECONDS]

    def count_failure(
        self, health: Health, start: PodStart, cause: str, now_s: float, *, blames_node: bool = False
    ) -> None:
        failure = _Failure(start, cause[:_MAX_CAUSE_LENGTH], health.starts, now_s)
        if blames_node or self._has_started_elsewhere(health, start):
            self._confirm(health, failure, now_s)
            return
        by_node = self._unconfirmed.get(start.workload, {})
        failures = [*by_node.get(health, ()), failure]
        by_node[health] = failures[-FAILURE_THRESHOLD:]
        _remember(self._unconfirmed, start.workload, by_node)

    def count_missing_address(self, health: Health, start: PodStart, cause: str, now_s: float, *, times: int) -> bool:
        """Count a Pod that got no IP address as a failure, unless that may be a hiccup. Return whether it counted.

        `times` is how often this Pod has failed to get one.
        """
        health.no_address_since_s = min(health.no_address_since_s, now_s)
        is_hiccup = times <= 1 and now_s - health.no_address_since_s < NO_ADDRESS_GRACE_SECONDS
        if is_hiccup:
            return False
        self.count_failure(health, start, cause, now_s)
        return True

    def count_start(self, health: Health, start: PodStart, now_s: float) -> None:
        health.starts += 1
        health.no_address_since_s = inf
        self.set_healthy(health)
        by_node = self._unconfirmed.pop(start.workload, {})
        if health in by_node:
            return  # The workload had failed here too, so the cause lay elsewhere, as with a registry's outage.
        _remember(self._newest, start.workload, _Success(health, start.created_at))
        for other, failures in by_node.items():
            for failure in failures:
                self._confirm(other, failure, now_s)

    def set_failing(self, health: Health, namespaces: Iterable[str], cause: str, now_s: float) -> None:
        """Take over another process's verdict that a node is failing."""
        health.set_failing(namespaces, cause, now_s)
        self._suspects.add(health)

    def set_healthy(self, health: Health) -> None:
        """Drop the evidence against a node."""
        if health in self._suspects:
            self._suspects.remove(health)
            self._changed.add(health.node_uid)
            health.clear()

    def review(self, now_s: float) -> set[str]:
        """Let time pass. Return the UIDs of the nodes whose health has changed since the last call."""
        changed = self._changed
        for health in self._suspects:
            if health.review(now_s):
                changed.add(health.node_uid)
        # Evidence always names a namespace, so a node without any has been cleared.
        self._suspects = {health for health in self._suspects if health.namespaces}
        self._changed = set()
        return changed

    def _has_started_elsewhere(self, health: Health, start: PodStart) -> bool:
        """Return whether a Pod of the same workload, and no older than this one, has started on another node."""
        newest = self._newest.get(start.workload)
        if newest is None or newest.health is health:
            return False
        return newest.created_at >= start.created_at

    def _confirm(self, health: Health, failure: _Failure, now_s: float) -> None:
        if failure.starts_before == health.starts and now_s - failure.at_s < FAILURE_TTL_SECONDS:
            health.count_failure(failure.start, failure.cause, now_s)
            self._suspects.add(health)
            self._changed.add(health.node_uid)


def _remember[V](recent: OrderedDict[int, V], workload: int, value: V) -> None:
    recent[workload] = value
    recent.move_to_end(workload)
    if len(recent) > _MAX_WORKLOADS:
        recent.popitem(last=False)
