"""What the proxy does to which requests."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from random import Random
from typing import Any

from tests.chaos.calls import Call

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
    """What can happen to a request between a client and its server."""

    DELAY = "delay"  # delivered late
    DROP = "drop"  # the connection closes before the server has heard of it
    RESET = "reset"  # the same, by RST
    CUT = "cut"  # delivered, and the answer lost with the connection; of a watch: cut after `seconds`
    STATUS = "status"  # not delivered, answered with a status
    BLACKHOLE = "blackhole"  # neither delivered nor answered, and the connection stays open
    UNHEARD = "unheard"  # delivered, not answered, and the connection stays open
    THROTTLE = "throttle"  # answered, byte by byte
    TRAP = "trap"  # `action` runs before it is delivered, and it is dropped
    TRAP_AFTER = "trap-after"  # `action` runs when the server has answered, and the answer is lost


@dataclass(slots=True, eq=False)
class Rule:
    """One fault, for these verbs and resources (none named: all), at most `count` times."""

    fault: Fault
    verbs: Sequence[str] = ()
    resources: Sequence[str] = ()
    spared: Sequence[str] = ()  # resources that are not struck
    namespace: str = ""
    containing: bytes = b""  # in the request's body
    probability: float = 1.0
    count: int | None = None
    seconds: float = 0.0
    status: int = 500
    reason: str | None = None  # None: the usual one of the status
    message: str = "injected"
    retry_after_seconds: int | None = None
    bytes_per_second: int = 1000
    action: Callable[[], None] = field(default=lambda: None)
    fired: int = 0

    def covers(self, call: Call) -> bool:
        """Return whether the rule is about this request, whatever chance says."""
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
    """Return the rule that strikes this request, if any.

    One draw for all: rules of 30 %, 10 % and 5 % strike 30, 10 and 5 of 100 requests, not 30, 7 and 3.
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
