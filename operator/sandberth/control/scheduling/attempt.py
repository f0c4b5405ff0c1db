"""An attempt to get a Pod onto a node, and what is remembered between attempts."""

from dataclasses import dataclass
from typing import Self

from sandberth.control.scheduling.bindings import Binding
from sandberth.core.fit import Requirements
from sandberth.kube.sandbox import Decision


@dataclass(slots=True)
class Attempt:
    """A create whose outcome is not known yet. The same body is sent until it is.

    `node_name` is the node that the Pod is bound or pinned to; "" for any. `tries` counts the requests without a
    definite response. Each of them may have succeeded.
    """

    number: int
    attempt_id: str
    node_name: str
    binding: Binding
    tries: int = 0
    began_s: float | None = None  # when it was sent first
    not_before_s: float = 0.0  # from the server's Retry-After


@dataclass(frozen=True, slots=True)
class Record:
    """A placement decision not yet written to the status, as JSON: an eighth of the model's size.

    A burst holds thousands of them, and fragmented memory is not returned to the system.
    """

    number: int
    content: bytes
    message: str

    @classmethod
    def of(cls, number: int, decision: Decision, message: str) -> Self:
        """Return the record of one attempt."""
        return cls(number, decision.model_dump_json(by_alias=True, exclude_none=True).encode(), message)

    def decision(self) -> Decision:
        """Return the decision."""
        return Decision.model_validate_json(self.content)


@dataclass(slots=True)
class Attempts:
    """The attempts of one owner of a Pod. At most one is open at a time."""

    first_seen_s: float
    attempt: Attempt | None = None
    record: Record | None = None  # of the last create
    warnings: tuple[str, ...] = ()  # of the API server about the last create, until the status has them
    last_number: int = 0  # the largest attempt number seen in its Pods
    pod_made: tuple[str, float] | None = None  # UID of the Pod, and its creation time by our clock
    concurrent_creates: int = 0  # creates in flight or waiting when the Pod was created
    requirements: tuple[int, Requirements] | None = None  # with their generation
