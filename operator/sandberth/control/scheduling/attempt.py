"""Describes an attempt to get a Pod onto a node, and what is remembered between attempts."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Self

from sandberth.core.placement.fit import Requirements
from sandberth.kube.resources.sandbox import Decision

_OVERDUE_TRIES = 3
_OVERDUE_SECONDS = 0.75


@dataclass(slots=True)
class OpenRequest:
    """Holds a request to create or to bind a Pod, which is repeated unchanged until its outcome is known.

    `node_name` is the node that the Pod is bound or pinned to; "" for any. `tries` counts the requests that were
    throttled or got no definite response.
    """

    number: int
    attempt_id: str
    node_name: str
    body: dict[str, Any]
    requirements: Requirements | None = None  # What the Pod was built from, to notice what admission changes.
    binds_pod_uid: str = ""  # If this is set, `body` is a Binding.
    announce: Callable[[], None] = lambda: None  # Logs and counts the placement, once the API server has accepted it.
    on_pod_made: Callable[[], None] = lambda: None  # Unlike `announce`, it is also called for a Pod without a node.
    tries: int = 0
    sends_in_doubt: int = 0  # How often it was sent and not throttled. Each of these may have succeeded.
    began_s: float | None = None
    not_before_s: float = 0.0  # The earliest time to repeat the request, from the API server's Retry-After header.

    def is_overdue(self, now_s: float) -> bool:
        """Return whether the create has been unanswered so often, or for so long, that the status should say so."""
        if self.began_s is None:
            return False
        return self.tries >= _OVERDUE_TRIES or now_s - self.began_s >= _OVERDUE_SECONDS


@dataclass(frozen=True, slots=True)
class DecisionRecord:
    """Holds a placement decision, as JSON, until it is written to the Sandbox's status.

    JSON needs an eighth of the memory of a `Decision` object. That matters because a burst holds thousands of
    decisions, and fragmented memory is not returned to the system.
    """

    number: int
    content: bytes
    message: str

    @classmethod
    def encode(cls, number: int, decision: Decision, message: str) -> Self:
        content = decision.model_dump_json(by_alias=True, exclude_none=True).encode()
        return cls(number, content, message)

    def decision(self) -> Decision:
        return Decision.model_validate_json(self.content)


@dataclass(slots=True)
class PodTimer:
    """Measures how long a Pod has been in some state, on the operator's monotonic clock."""

    pod_uid: str | None = None
    began_s: float = 0.0

    def start(self, pod_uid: str, now_s: float) -> float:
        """Start timing this Pod, unless it is already being timed. Return the start time."""
        if self.pod_uid != pod_uid:
            self.pod_uid = pod_uid
            self.began_s = now_s
        return self.began_s

    def stop(self) -> None:
        """Forget the timed Pod, so that the next `start` measures from zero."""
        self.pod_uid = None


@dataclass(slots=True)
class Attempts:
    """Tracks the attempts to create a Pod for one Sandbox or pool slot. At most one is in progress."""

    first_seen_s: float
    open_request: OpenRequest | None = None
    cancelled_request: OpenRequest | None = None  # A throttled request, until the next one replaces it.
    record: DecisionRecord | None = None
    warnings: tuple[str, ...] = ()  # The API server's warnings about the last created Pod.
    last_number: int = 0
    inherited_run: int | None = None  # The attempt in which an earlier leader has seen an init container run.
    # The operator times the Pod's age itself, because creationTimestamp comes from another clock, the API server's.
    pod_age: PodTimer = field(default_factory=PodTimer)
    # How many Pod create requests the whole operator had in flight when this Pod was created.
    concurrent_creates: int = 0

    def open(self, request: OpenRequest, record: DecisionRecord | None) -> None:
        """Begin a request. If it replaces a throttled one, the backoff and the time without an answer continue."""
        if self.cancelled_request is not None:
            request.tries = self.cancelled_request.tries
            request.began_s = self.cancelled_request.began_s
        self.cancelled_request = None
        self.open_request = request
        self.record = record

    def note_pod_made(self, number: int) -> None:
        """Note that the attempt with this number has made a Pod."""
        self.last_number = max(self.last_number, number)

    def forget_record(self) -> None:
        """Drop the placement decision and the API server's warnings, once the Sandbox's status contains them."""
        self.record = None
        self.warnings = ()
