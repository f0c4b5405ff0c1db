"""Ends a command whose time is up, whether or not anybody is reading its output."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any, NoReturn

from sandberth.client.errors import ExecError, ExecTimeout
from sandberth.client.tasks import cancel

# A caller gets this long to find a result that has already arrived, before the timeout's error is raised.
_GRACE_SECONDS = 0.5
_CLOCK_STEP_SECONDS = 0.01  # The precision of /proc/uptime.


class Timer:
    """Calls `expire` after `seconds`, and then interrupts the command's reads and writes.

    `expire` ends the command and returns the error for its caller, or None if the command had already ended.
    """

    def __init__(self, seconds: float | None, expire: Callable[[], Coroutine[Any, Any, ExecError | None]]) -> None:
        self.seconds = seconds
        self._expire = expire
        self._alarm: asyncio.TimerHandle | None = None
        self._expiry: asyncio.Task[None] | None = None  # Runs `expire` once the alarm has gone off.
        self._error: ExecError | None = None
        self._grace_ends_at: float | None = None
        self._limits: set[asyncio.Timeout] = set()  # One for each read or write that is under way.

    def start(self, elapsed_seconds: float = 0.0) -> None:
        if self.seconds is not None:
            self._alarm = asyncio.get_running_loop().call_later(self.seconds - elapsed_seconds, self._start_expiry)

    async def stop(self) -> None:
        if self._alarm is not None:
            self._alarm.cancel()
        if self._expiry is not None:
            await cancel(self._expiry)

    @property
    def has_expired(self) -> bool:
        return self._expiry is not None

    @property
    def expires_at(self) -> float | None:
        return None if self._alarm is None else self._alarm.when()

    def had_expired_at(self, moment: float) -> bool:
        return self._alarm is not None and self._alarm.when() < moment

    @property
    def has_killed(self) -> bool:
        return isinstance(self._error, ExecTimeout) and self._error.killed

    def was_exceeded_by(self, run_seconds: float) -> bool:
        """Return whether a command that ended by itself had overrun its timeout, and merely beat the kill."""
        return self.seconds is not None and run_seconds > self.seconds + _CLOCK_STEP_SECONDS

    async def error(self) -> ExecError | None:
        """Return the timeout's error, if any. Wait for a kill that is under way."""
        if self._expiry is not None:
            await asyncio.wait([self._expiry])
        return self._error

    @asynccontextmanager
    async def limit(self, fail: Callable[[ExecError], NoReturn]) -> AsyncIterator[None]:
        """Cancel a read or write if the command times out, and pass the error to `fail`."""
        self._start_grace_period_if_due()
        limit = asyncio.timeout_at(self._grace_ends_at)
        self._limits.add(limit)
        try:
            async with limit:
                yield
        except TimeoutError:
            if self._error is not None and limit.expired():
                fail(self._error)
            raise
        finally:
            self._limits.discard(limit)

    def _start_expiry(self) -> None:
        self._expiry = asyncio.create_task(self._run_expiry())

    async def _run_expiry(self) -> None:
        self._error = await self._expire()
        if not self._limits:
            return  # The next read or write starts the grace period.
        self._start_grace_period_if_due()
        for limit in self._limits:
            limit.reschedule(self._grace_ends_at)

    def _start_grace_period_if_due(self) -> None:
        """The grace period starts with the first read or write that sees the timeout's error."""
        if self._error is not None and self._grace_ends_at is None:
            self._grace_ends_at = asyncio.get_running_loop().time() + _GRACE_SECONDS
