"""Rate-limited Kubernetes Events: one per object and reason, with a count of repeats.

An Event costs the API server as much as a Pod, so normal operation creates none. Events over the limit are dropped, and
the next one says how many.
"""

import logging
from collections import OrderedDict
from dataclasses import dataclass, field
from datetime import UTC, datetime
from hashlib import sha256
from typing import TYPE_CHECKING, Any

from sandberth.control.telemetry.metrics import Metrics
from sandberth.core.errors import SandberthError
from sandberth.kube import names
from sandberth.kube.api.errors import ApiError

if TYPE_CHECKING:
    from sandberth.control.api import Api

LOG = logging.getLogger(__name__)
BURST = 10  # At most this many Events with the same reason are sent in a burst, before the rate limit applies.
# Once a reason has used up its burst allowance, one new Event with that reason is sent per this interval. The rest are
# dropped.
SECONDS_EACH = 6.0
AGAIN_SECONDS = 300.0  # The count of a repeated Event is written to the API server at most once per this interval.
_PENDING_SECONDS = 60.0  # Unsent Events are kept this long, in case this replica becomes the leader.
_MAX_PENDING = 200
_MAX_SENT = 1_000
_MESSAGE_BYTES = 1_024  # The API server's limit on the length of an Event's message.
_MAX_NAME_LENGTH = 200

Key = tuple[str, str, str]


@dataclass(frozen=True, slots=True)
class About:
    """The object of an Event. `namespace` is the Event's: "default" for a cluster-scoped object."""

    api_version: str
    kind: str
    namespace: str
    name: str
    uid: str

    def to_api(self) -> dict[str, str]:
        """Return the Event's `involvedObject`. Empty fields, such as the UID of a deleted object, are left out."""
        reference = {"apiVersion": self.api_version, "kind": self.kind, "name": self.name, "uid": self.uid}
        if self.kind not in {"Node", "NodeCapacity"}:
            reference["namespace"] = self.namespace
        return {key: value for key, value in reference.items() if value}


@dataclass(slots=True)
class _Event:
    about: About
    reason: str
    message: str
    name: str
    since_s: float
    # True if the Event reports a single occurrence. A new leader that reports it again leaves the stored Event alone.
    is_case: bool = False
    count: int = 1
    sent_s: float | None = None  # When the Event was last sent, or None if it never was.

    def body(self, now: str) -> dict[str, Any]:
        return {
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"name": self.name, "namespace": self.about.namespace},
            "involvedObject": self.about.to_api(),
            "type": "Warning",
            "reason": self.reason,
            "message": self.message,
            "source": {"component": names.OPERATOR_SERVICE_ACCOUNT},
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": self.count,
        }

    def change(self, now: str) -> dict[str, Any]:
        return {"message": self.message, "count": self.count, "lastTimestamp": now}


@dataclass(slots=True)
class _Allowance:
    """The token bucket of one reason, and the number of dropped Events."""

    burst: int
    at_s: float
    left: float
    left_out: int = 0

    def left_at(self, now_s: float) -> float:
        return min(float(self.burst), self.left + max(0.0, now_s - self.at_s) / SECONDS_EACH)


@dataclass(slots=True)
class Events:
    """Pending and sent Events. Only the leader sends; a standby's Events expire after a minute."""

    _sent: OrderedDict[Key, _Event] = field(default_factory=OrderedDict)
    _pending: OrderedDict[Key, _Event] = field(default_factory=OrderedDict)
    # One rate limit for each Event reason. There are only a few reasons.
    _allowances: dict[str, _Allowance] = field(default_factory=dict)

    def allows(self, about: About, reason: str, now_s: float) -> bool:
        """Return whether the rate limit allows this Event, for callers that can try again later."""
        key = _key(about, reason)
        allowance = self._allowances.get(reason)
        return key in self._sent or key in self._pending or allowance is None or allowance.left_at(now_s) >= 1

    def record(
        self,
        metrics: Metrics,
        now_s: float,
        about: About,
        reason: str,
        message: str,
        *,
        case: str = "",
        burst: int = BURST,
    ) -> None:
        """Queue an Event, or increase the count of the Event with the same object, reason and `case`.

        `burst` is how many Events with this reason may be sent at once. `case` identifies a single occurrence, which a
        new leader does not count again. Without `case`, a new leader adds to the count of its predecessor's Event.
        """
        key = _key(about, reason, case)
        event = self._sent.get(key) or self._pending.get(key)
        if event is not None:
            event.count += 1
            event.message = _truncated(message)
            if event.sent_s is not None and now_s - event.sent_s >= AGAIN_SECONDS:
                event.since_s = now_s
                self._pending[key] = event
            return
        allowance = self._allowances.setdefault(reason, _Allowance(burst, now_s, float(burst)))
        allowance.left = allowance.left_at(now_s)
        allowance.at_s = now_s
        if allowance.left < 1:
            allowance.left_out += 1
            metrics.events.labels(reason, "left-out").inc()
            return
        allowance.left -= 1
        if allowance.left_out:
            message += f" ({allowance.left_out} more like this were dropped)"
            allowance.left_out = 0
        digest = sha256("\n".join((about.namespace, *key)).encode()).hexdigest()[:16]
        name = f"{about.name[:_MAX_NAME_LENGTH].rstrip('.-')}.{digest}"
        self._pending[key] = _Event(about, reason, _truncated(message), name, now_s, bool(case))
        if len(self._pending) > _MAX_PENDING:
            self._pending.popitem(last=False)

    async def post(self, api: "Api", metrics: Metrics, now_s: float) -> None:
        """Send the pending Events. An Event that cannot be sent is logged and dropped."""
        pending = list(self._pending.items())
        self._pending.clear()
        for key, event in pending:
            if now_s - event.since_s > _PENDING_SECONDS:
                # Drop an old Event that this replica queued while on standby, because the leader has already sent it.
                continue
            is_new = event.sent_s is None
            event.sent_s = now_s
            # Mark the Event as sent first. If it recurs during the request, that raises its count and queues no
            # duplicate.
            self._sent[key] = event
            self._sent.move_to_end(key)
            if len(self._sent) > _MAX_SENT:
                self._sent.popitem(last=False)
            outcome = "sent"
            try:
                await self._send(api, event, is_new=is_new)
            except SandberthError as error:
                outcome = "failed"
                LOG.warning("The event %r could not be sent: %s", event.message, error)
            metrics.events.labels(event.reason, outcome).inc()

    async def _send(self, api: "Api", event: _Event, *, is_new: bool) -> None:
        now = datetime.now(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")
        if not is_new:
            try:
                await api.patch_event(event.about.namespace, event.name, event.change(now))
            except ApiError as error:
                if not error.not_found:
                    raise
            else:
                return  # The update succeeded. Only an Event that has expired must be created again.
        try:
            await api.create_event(event.about.namespace, event.body(now))
        except ApiError as error:
            if not error.already_exists:
                raise
            # An earlier leader already created this Event, so update it and add its stored count to this replica's
            # count.
            if not event.is_case:
                again = {"message": event.message, "lastTimestamp": now}
                event.count += (await api.patch_event(event.about.namespace, event.name, again)).get("count", 0)


def _key(about: About, reason: str, case: str = "") -> Key:
    return about.uid or about.name, reason, case


def _truncated(message: str) -> str:
    content = message.encode(errors="replace")
    if len(content) <= _MESSAGE_BYTES:
        return message
    return content[: _MESSAGE_BYTES - 3].decode(errors="ignore") + "…"
