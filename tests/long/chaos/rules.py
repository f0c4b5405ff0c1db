"""Defines the rules that tell the fault proxy which fault to inject into which requests."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from random import Random
from typing import Any

from tests.long.chaos.calls import Call

REASONS = {
    403: "Forbidden",
    409: "Conflict",
    410: "Expired",
    422: "Invalid",
    429: "TooManyRequests",
    500: "InternalError",
    503: "ServiceUnavailable",
    504: "Timeout",
}


class Fault(StrEnum):
    DELAY = "delay"  # The proxy forwards the request to the API server after a delay.
    DROP = "drop"  # The proxy closes the client's connection and does not forward the request.
    RESET = "reset"  # The proxy resets the client's connection (TCP RST) and does not forward the request.
    # The proxy forwards the request, but closes the client's connection before the response. For a watch, it closes the
    # connection after `Rule.seconds`.
    CUT = "cut"
    # The proxy closes the client's connection, runs `Rule.action`, and forwards the request `Rule.seconds` later.
    LATE = "late"
    STATUS = "status"  # The proxy responds with an error status and does not forward the request.
    BLACKHOLE = "blackhole"  # The proxy keeps the connection open, but neither forwards nor answers the request.
    UNHEARD = "unheard"  # The proxy forwards the request and keeps the connection open, but never answers.
    THROTTLE = "throttle"  # The proxy sends the API server's response to the client very slowly.
    TRAP = "trap"  # The proxy runs the callback `Rule.action` instead of forwarding the request.
    # The proxy forwards the request, runs the callback `Rule.action`, and drops the response.
    TRAP_AFTER = "trap-after"


@dataclass(slots=True, eq=False)
class Rule:
    """Injects one fault into matching requests, at most `count` times. Empty `verbs` or `resources` match all."""

    fault: Fault
    verbs: Sequence[str] = ()
    resources: Sequence[str] = ()
    spared: Sequence[str] = ()  # The fault is never injected into requests for the resources in `spared`.
    namespace: str = ""
    containing: bytes = b""  # The fault is injected only into requests whose body includes `containing`.
    probability: float = 1.0
    count: int | None = None
    seconds: float = 0.0
    status: int = 500
    reason: str | None = None  # If `reason` is None, an error response gives the usual reason for its HTTP status code.
    message: str = "injected"
    retry_after_seconds: int | None = None
    bytes_per_second: int = 1000
    action: Callable[[], None] = field(default=lambda: None)
    fired: int = 0

    def covers(self, call: Call) -> bool:
        """Return whether the rule matches this request, regardless of its probability."""
        return (
            (self.count is None or self.fired < self.count)
            and (not self.verbs or call.verb in self.verbs)
            and (not self.resources or call.resource in self.resources)
            and call.resource not in self.spared
            and (not self.namespace or call.namespace == self.namespace)
        )

    def status_object(self) -> dict[str, Any]:
        """Return the Status that a STATUS fault answers with."""
        details = {} if self.retry_after_seconds is None else {"retryAfterSeconds": self.retry_after_seconds}
        return {
            "kind": "Status",
            "apiVersion": "v1",
            "metadata": {},
            "status": "Failure",
            "message": self.message,
            "reason": REASONS.get(self.status, "") if self.reason is None else self.reason,
            "details": details,
            "code": self.status,
        }

    def __str__(self) -> str:
        return f"{self.fault} {self.status}" if self.fault is Fault.STATUS else str(self.fault)


def chosen(rules: Sequence[Rule], call: Call, rng: Random, content: bytes = b"") -> Rule | None:
    """Return the rule that applies to this request, if any.

    All rules share one random draw, so rules of 30 %, 10 % and 5 % hit 30, 10 and 5 of 100 requests, not 30, 7 and 3.
    """
    draw = rng.random()
    for rule in rules:
        if not rule.covers(call) or rule.containing not in content:
            continue
        if draw < rule.probability:
            rule.fired += 1
            return rule
        draw -= rule.probability
    return None
