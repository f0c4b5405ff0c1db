"""Reads and writes the Lease as the candidate decides, and releases it at shutdown.

The election uses a separate client with short timeouts, so its requests neither queue behind others nor hang.
"""

import asyncio
import logging
import socket
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from math import ceil
from typing import Any
from uuid import uuid4

from sandberth.control.leaderelection.candidate import LeaseCandidate, LeaseRecord, Leave, Read, Sleep, Timing, Write
from sandberth.control.leaderelection.leadership import Leadership, clock
from sandberth.control.leaderelection.watchdog import leave_at_once, start_watchdog
from sandberth.control.telemetry.metrics import Metrics
from sandberth.core.errors import SandberthError
from sandberth.kube import names
from sandberth.kube.api.client import Client, whole_object
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import lease_path

LOG = logging.getLogger(__name__)
_API_VERSION = "coordination.k8s.io/v1"
# A released Lease gets this duration because the API server rejects 0. The value delays nobody, because a Lease without
# a holder can be taken at once.
_RELEASED_DURATION_SECONDS = 1
_MAX_RELEASE_ATTEMPTS = 3


def new_identity() -> str:
    """Return a unique name for this process that begins with the host name."""
    return f"{socket.gethostname()}_{uuid4()}"


class Election:
    """One process's part in the election. `problem` says why it cannot access the Lease, or is None."""

    def __init__(
        self,
        client: Client,
        namespace: str,
        leadership: Leadership,
        timing: Timing,
        metrics: Metrics,
        *,
        identity: str | None = None,
        leave: Callable[[str], None] = leave_at_once,
        now_s: Callable[[], float] = clock,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        self.candidate = LeaseCandidate(identity or new_identity(), timing)
        self.problem: str | None = "the Lease has not been read yet"
        self._client = client
        self._namespace = namespace
        self._path = lease_path(namespace, names.OPERATOR_LEASE)
        self._leadership = leadership
        self._metrics = metrics
        self._leave = leave
        self._now_s = now_s
        self._sleep = sleep
        # The Lease as last received, kept so that updates preserve other writers' fields.
        self._body: dict[str, Any] = {}
        self._logged_holder: str | None = None
        self._is_failing = False
        self._sent_at_s = 0.0
        # The renewTime of our last write, used to recognise that write when the Lease is read. It is empty at first.
        self._sent_renew_time = ""
        self._task: asyncio.Task[None] | None = None

    @property
    def holder(self) -> str:
        """Return the identity that held the Lease when it was last read or written, or "" if none did."""
        spec = self._body.get("spec") or {}
        return spec.get("holderIdentity") or ""

    async def run(self) -> None:
        """Run until cancelled. The process exits if it loses leadership."""
        self._task = asyncio.current_task()
        while True:
            step = self.candidate.advance(self._now_s())
            try:
                match step:
                    case Sleep(seconds):
                        await self._sleep(seconds)
                    case Read():
                        await self._read()
                    case Write(replaces):
                        await self._write(create=replaces is None)
                    case Leave(reason):
                        self._leave(reason)
                        return
            except SandberthError as error:
                self._handle_error(error)

    async def release(self) -> None:
        """Release the Lease, so the next leader need not wait. Call it after the last write."""
        if self._task is not None:
            self._task.cancel()  # A Lease renewal in flight would race with the release.
        if not self._sent_renew_time:
            return  # This process has never tried to write the Lease, so it cannot hold it.
        try:
            await self._clear_holder()
        except SandberthError as error:
            LOG.warning("The Lease was not released, so others wait until it expires: %s", error)

    async def _clear_holder(self) -> None:
        """Clear the Lease's holder, unless another replica holds it by now."""
        for attempt in range(1, _MAX_RELEASE_ATTEMPTS + 1):
            await self._read()
            if self.holder != self.candidate.identity:
                return
            spec = self._spec(holder="", seconds=_RELEASED_DURATION_SECONDS)
            try:
                await self._send(spec, create=False)
            except ApiError as error:
                if not error.conflict or attempt == _MAX_RELEASE_ATTEMPTS:
                    raise
                # A cancelled Lease renewal still reached the API server and caused this conflict, so retry.
                continue
            LOG.info("The Lease is released.")
            return

    async def _read(self) -> None:
        try:
            body = whole_object(await self._client.get(self._path), "GET", self._path)
        except ApiError as error:
            if not error.not_found:
                raise
            body = {}
        self._body = body
        self._is_failing = False
        self.problem = None
        record = _record_of(body, self.candidate.timing) if body else None
        self.candidate.record_read(record, self._now_s())
        if self._shows_our_last_write():
            self._record_write()  # The write succeeded, although its response was lost.
        if self.holder != self._logged_holder and not self.candidate.leads:
            self._logged_holder = self.holder
            LOG.info("Standing by: the Lease is held by %s.", self.holder or "nobody")

    def _shows_our_last_write(self) -> bool:
        if self.holder != self.candidate.identity:
            return False
        return bool(self._body["spec"].get("renewTime") == self._sent_renew_time)

    async def _write(self, *, create: bool) -> None:
        spec = self._spec(self.candidate.identity, ceil(self.candidate.timing.duration_seconds))
        self._sent_at_s = self._now_s()
        self._sent_renew_time = spec["renewTime"]
        await self._send(spec, create=create)
        self._record_write()

    def _record_write(self) -> None:
        was_leading = self.candidate.leads
        self.candidate.record_write(_record_of(self._body, self.candidate.timing), self._sent_at_s)
        self.problem = None
        self._is_failing = False
        self._leadership.extend(self.candidate.valid_until_s)
        if not was_leading:
            LOG.info("Leading as %s.", self.candidate.identity)
            start_watchdog(self._leadership)

    async def _send(self, spec: dict[str, Any], *, create: bool) -> None:
        if create:
            metadata = {"name": names.OPERATOR_LEASE, "namespace": self._namespace}
            body = {"apiVersion": _API_VERSION, "kind": "Lease", "metadata": metadata, "spec": spec}
            path = lease_path(self._namespace)
            response = await self._client.post(path, body)
            self._body = whole_object(response, "POST", path)
        else:
            response = await self._client.put(self._path, {**self._body, "spec": spec})
            self._body = whole_object(response, "PUT", self._path)

    def _spec(self, holder: str, seconds: int) -> dict[str, Any]:
        """Return the Lease's spec with this holder. Its timestamps are informational only."""
        old = self._body.get("spec") or {}
        now = datetime.now(UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")
        spec = {**old, "holderIdentity": holder, "leaseDurationSeconds": seconds, "renewTime": now}
        if holder and holder != old.get("holderIdentity"):
            spec["acquireTime"] = now
            spec["leaseTransitions"] = old["leaseTransitions"] + 1 if "leaseTransitions" in old else 0
        return spec

    def _handle_error(self, error: SandberthError) -> None:
        self.candidate.record_failure(self._now_s())
        if isinstance(error, ApiError) and (error.conflict or error.already_exists):
            return  # Another replica wrote the Lease first, which is not an error.
        self._metrics.lease_errors.inc()
        if isinstance(error, ApiError) and error.status in {401, 403}:
            self.problem = f"access to the Lease {names.OPERATOR_LEASE} is rejected: {error}"
        level = logging.DEBUG if self._is_failing else logging.WARNING
        self._is_failing = True
        LOG.log(level, "The Lease %s/%s: %s", self._namespace, names.OPERATOR_LEASE, error)


def _record_of(body: dict[str, Any], timing: Timing) -> LeaseRecord:
    spec = body.get("spec") or {}
    seconds = spec.get("leaseDurationSeconds") or timing.duration_seconds
    return LeaseRecord(
        version=str(body["metadata"]["resourceVersion"]),
        holder=spec.get("holderIdentity") or "",
        duration_seconds=float(seconds),
    )
