"""Gives Sandboxes a shutdown time in the near future, and keeps postponing it while the client runs.

Times follow the API server's clock. A client with a slow clock would otherwise create Sandboxes that expire at once.
"""

import asyncio
import logging
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any
from weakref import WeakValueDictionary

from sandberth.client.errors import SandboxNotFound
from sandberth.client.fields import timestamp
from sandberth.client.requests import Requests
from sandberth.client.tasks import Tasks, cancel
from sandberth.core.errors import SandberthError
from sandberth.kube.api.client import Client as Connection

LOG = logging.getLogger(__name__)
_RENEWALS = 3  # Renew this many times per keep-alive period, so that one renewal may fail.
_AT_ONCE = 16
_RETRY_SECONDS = 0.5
_CLOCK_SECONDS = 60.0  # The interval at which the local clock is compared with the API server's clock.
# Ignore clock skew below two seconds, because the server's time has whole seconds and arrives with a delay.
_NO_SKEW = timedelta(seconds=2)


class KeepAlive:
    """Keeps the Sandboxes of one client alive, in one event loop."""

    def __init__(self, requests: Requests, tasks: Tasks, namespace: str) -> None:
        self._requests = requests
        self._tasks = tasks
        self._namespace = namespace
        self._slots = asyncio.Semaphore(_AT_ONCE)
        self._check: asyncio.Task[None] | None = None
        self._checked_at = 0.0
        self._skew = timedelta()
        # Maps the UID of each Sandbox to the task that renews it, and to the time that no renewal may exceed.
        self._renewals: dict[str, tuple[asyncio.Task[None], datetime | None]] = {}
        # Each Sandbox UID has a lock, so that a slow keep-alive renewal cannot overwrite the shutdown time that a later
        # renewal has set with a different period.
        self._locks = WeakValueDictionary[str, asyncio.Lock]()

    async def create(self, body: dict[str, Any], period: timedelta, *, is_relative: bool) -> dict[str, Any]:
        """Create a Sandbox and keep postponing its shutdown time, but never beyond a shutdown time set in `body`.

        `is_relative` is true if the shutdown time in `body` was computed from the local clock.
        """
        name = body["metadata"]["name"]
        lifetime = body["spec"].get("lifetime", {})
        latest = datetime.fromisoformat(lifetime["shutdownTime"]) if "shutdownTime" in lifetime else None

        def rebuild() -> dict[str, Any]:
            renewed = {"shutdownPolicy": "Delete"} | lifetime | self._lifetime(period, latest)
            return body | {"spec": body["spec"] | {"lifetime": renewed}}

        await self._ensure_checked()
        if latest and is_relative:
            latest += self._skew
        created = await self._requests.create(body, rebuild)
        await self._start_renewing(name, created["metadata"]["uid"], period, latest)
        return created

    async def take_over(self, body: dict[str, Any], period: timedelta) -> dict[str, Any]:
        """Renew a stored Sandbox now and from now on, and return it as renewed. An expired one is left unchanged."""
        name = body["metadata"]["name"]
        uid = body["metadata"]["uid"]
        lifetime = body["spec"].get("lifetime", {})
        end = datetime.fromisoformat(lifetime["shutdownTime"]) if "shutdownTime" in lifetime else None
        policy = lifetime.get("shutdownPolicy")
        await self._ensure_checked()
        if end is not None and end <= datetime.now(UTC) + self._skew and policy != "Delete":
            return body
        # Keep-alive must not postpone the shutdown beyond a time that the user set. Keep-alive always sets
        # `shutdownPolicy`, so a shutdown time without a policy is the user's.
        latest = end if policy is None else None
        if uid in self._renewals:
            _, latest = self._renewals[uid]
        async with self._lock_for(uid):
            spec = {"lifetime": {"shutdownPolicy": policy or "Delete"} | self._lifetime(period, latest)}
            renewed = await self._requests.patch(self._namespace, name, uid, spec, needs_slot=False)
            await self._start_renewing(name, uid, period, latest)
        return renewed

    def _lock_for(self, uid: str) -> asyncio.Lock:
        return self._locks.setdefault(uid, asyncio.Lock())

    async def _start_renewing(self, name: str, uid: str, period: timedelta, latest: datetime | None) -> None:
        """Renew a Sandbox in the background, in place of this client's earlier renewals of it."""

        def forget(task: asyncio.Task[None]) -> None:
            if self._renewals.get(uid) == (task, latest):
                del self._renewals[uid]

        earlier = self._renewals.get(uid)
        task = self._tasks.start(name, uid, self._renew(name, uid, period, latest))
        self._renewals[uid] = task, latest
        task.add_done_callback(forget)
        if earlier is not None:
            await cancel(earlier[0])

    def _lifetime(self, period: timedelta, latest: datetime | None) -> dict[str, str]:
        end = datetime.now(UTC) + self._skew + period
        return {"shutdownTime": timestamp(min(end, latest or end))}

    async def _renew(self, name: str, uid: str, period: timedelta, latest: datetime | None) -> None:
        pause = interval = period.total_seconds() / _RENEWALS
        while True:
            await asyncio.sleep(pause)
            try:
                async with self._slots, self._lock_for(uid), asyncio.timeout(interval):
                    await self._ensure_checked()
                    spec = {"lifetime": self._lifetime(period, latest)}
                    await self._requests.patch(self._namespace, name, uid, spec, needs_slot=False)
                pause = interval
            except SandboxNotFound:
                return
            except (SandberthError, TimeoutError) as error:
                if pause == interval:
                    LOG.warning("Sandbox %s could not be kept alive, retrying: %s", name, str(error) or "no response")
                pause = _RETRY_SECONDS

    async def _ensure_checked(self) -> None:
        """Check that the user may patch Sandboxes, and measure the local clock's offset from the API server's.

        This happens at most once a minute. Concurrent calls share one check.
        """
        # Use `abs`, so that setting the system clock back triggers a new check instead of postponing it.
        if abs(time.time() - self._checked_at) < _CLOCK_SECONDS:
            return
        if self._check is None or self._check.done():
            self._check = self._tasks.start("", "", self._check_permission_and_clock())
        await asyncio.shield(self._check)

    async def _check_permission_and_clock(self) -> None:
        """Measure the clock skew, and raise Forbidden if the user may not patch Sandboxes to keep them alive."""

        async def skew(connection: Connection) -> timedelta:
            sent = datetime.now(UTC)
            theirs = await connection.server_time("/api") or sent
            now = datetime.now(UTC)
            return timedelta() if sent - _NO_SKEW < theirs < now + _NO_SKEW else theirs - now

        with suppress(SandboxNotFound):
            await self._requests.patch(self._namespace, "permission-check", "none", {}, needs_slot=False)
        self._skew = await self._requests.send("get", "/api", self._namespace, skew, needs_slot=False)
        self._checked_at = time.time()
