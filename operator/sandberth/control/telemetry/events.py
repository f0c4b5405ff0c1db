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
from sandberth.control.telemetry.redaction import redact_error
from sandberth.core.errors import SandberthError
from sandberth.kube import names
from sandberth.kube.api.errors import ApiError

if TYPE_CHECKING:
    from sandberth.control.api import Api

LOG = logging.getLogger(__name__)
BURST = 10  # At most this many Events with the same reason are sent in a burst, before the rate limit applies.
# Once a reason has used up its burst allowance, one new Event with that reason is sent per this interval. The rest are
# dropped.
REFILL_SECONDS = 6.0
MIN_RESEND_SECONDS = 300.0  # The count of a repeated Event is written at most once per this interval.
_MAX_PENDING_SECONDS = 60.0  # Unsent Events are kept this long, in case this replica becomes the leader.
_MAX_PENDING = 200
_MAX_SENT = 1_000
_MAX_MESSAGE_BYTES = 1_024  # The API server's limit on the length of an Event's message.
_MAX_NAME_LENGTH = 200

Key = tuple[str, str, str]


@dataclass(frozen=True, slots=True)
class InvolvedObject:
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
    about: InvolvedObject
    reason: str
    message: str
    name: str
    queued_s: float
    # Whether the Event is about one particular occurrence (a `case`), which a new leader must not count a second time.
    is_single_occurrence: bool = False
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

    def patch(self, now: str) -> dict[str, Any]:
        return {"message": self.message, "count": self.count, "lastTimestamp": now}


@dataclass(slots=True)
class _TokenBucket:
    """The rate limit of one reason."""

    burst: int
    tokens: float
    refilled_s: float
    dropped: int = 0  # The Events dropped since the last one that passed.

    def tokens_at(self, now_s: float) -> float:
        elapsed = max(0.0, now_s - self.refilled_s)
        return min(float(self.burst), self.tokens + elapsed / REFILL_SECONDS)

    def take_token(self, now_s: float) -> bool:
        """Take a token, or return False if there is none."""
        self.tokens = self.tokens_at(now_s)
        self.refilled_s = now_s
        if self.tokens < 1:
            return False
        self.tokens -= 1
        return True


@dataclass(slots=True)
class Events:
    """Pending and sent Events. Only the leader sends; a standby's Events expire after a minute."""

    _sent: OrderedDict[Key, _Event] = field(default_factory=OrderedDict)
    _pending: OrderedDict[Key, _Event] = field(default_factory=OrderedDict)
    # One rate limit for each Event reason. There are only a few reasons.
    _buckets: dict[str, _TokenBucket] = field(default_factory=dict)

    def allows(self, about: InvolvedObject, reason: str, now_s: float) -> bool:
        """Return whether the rate limit allows this Event, for callers that can try again later."""
        key = _key(about, reason)
        if key in self._sent or key in self._pending:
            return True
        bucket = self._buckets.get(reason)
        return bucket is None or bucket.tokens_at(now_s) >= 1

    def record(
        self,
        metrics: Metrics,
        now_s: float,
        about: InvolvedObject,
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
            if event.sent_s is not None and now_s - event.sent_s >= MIN_RESEND_SECONDS:
                event.queued_s = now_s
                self._pending[key] = event
            return

        bucket = self._buckets.setdefault(reason, _TokenBucket(burst, tokens=float(burst), refilled_s=now_s))
        if not bucket.take_token(now_s):
            bucket.dropped += 1
            metrics.events.labels(reason, "left-out").inc()
            return
        if bucket.dropped:
            message += f" ({bucket.dropped} more like this were dropped)"
            bucket.dropped = 0

        self._pending[key] = _Event(
            about=about,
            reason=reason,
            message=_truncated(message),
            name=_event_name(about, key),
            queued_s=now_s,
            is_single_occurrence=bool(case),
        )
        if len(self._pending) > _MAX_PENDING:
            self._pending.popitem(last=False)

    async def post(self, api: Api, metrics: Metrics, now_s: float) -> None:
        """Send the pending Events. An Event that cannot be sent is logged and dropped."""
        pending = list(self._pending.items())
        self._pending.clear()
        for key, event in pending:
            if now_s - event.queued_s > _MAX_PENDING_SECONDS:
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
                about = f"{event.about.kind} {event.about.namespace}/{event.about.name}"
                LOG.warning("The Event %s of %s could not be sent: %s", event.reason, about, redact_error(error))
            metrics.events.labels(event.reason, outcome).inc()

    async def _send(self, api: Api, event: _Event, *, is_new: bool) -> None:
        now = datetime.now(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")
        if not is_new:
            was_updated = await _update_stored(api, event, now)
            if was_updated:
                return
        try:
            await api.create_event(event.about.namespace, event.body(now))
        except ApiError as error:
            if not error.already_exists:
                raise
            # An earlier leader has created this Event. The patch leaves its count alone, and the response tells this
            # replica where to continue counting.
            if not event.is_single_occurrence:
                patch = {"message": event.message, "lastTimestamp": now}
                stored = await api.patch_event(event.about.namespace, event.name, patch)
                event.count += stored.get("count", 0)


async def _update_stored(api: Api, event: _Event, now: str) -> bool:
    """Update an Event that was sent before. Return False if it has expired, and so must be created again."""
    try:
        await api.patch_event(event.about.namespace, event.name, event.patch(now))
    except ApiError as error:
        if error.not_found:
            return False
        raise
    return True


def _key(about: InvolvedObject, reason: str, case: str = "") -> Key:
    object_id = about.uid or about.name
    return object_id, reason, case


def _event_name(about: InvolvedObject, key: Key) -> str:
    """Return a name that is the same on every replica, so that a new leader finds its predecessor's Event."""
    identity = "\n".join((about.namespace, *key))
    digest = sha256(identity.encode()).hexdigest()[:16]
    prefix = about.name[:_MAX_NAME_LENGTH].rstrip(".-")
    return f"{prefix}.{digest}"


def _truncated(message: str) -> str:
    content = message.encode(errors="replace")
    if len(content) <= _MAX_MESSAGE_BYTES:
        return message
    kept_bytes = _MAX_MESSAGE_BYTES - len("…".encode())
    return content[:kept_bytes].decode(errors="ignore") + "…"
