"""Follows the log of one container until that container has ended, over as many streams as it takes.

A log stream has no pings, so load balancers close it when the program is silent. The end of a stream also proves
nothing, because the API server ends it normally when the kubelet restarts. So after each stream the Pod's status
decides whether the log is over, and `LogPosition` joins the next stream to what has been delivered.
"""

import asyncio
import logging
import math
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Mapping
from contextlib import aclosing, suppress
from dataclasses import dataclass
from enum import Enum, auto
from http import HTTPStatus
from typing import Any

from sandberth.client.logs.position import LogPosition
from sandberth.client.tasks import cancel
from sandberth.core.errors import SandberthError
from sandberth.kube.api.client import Client as Connection
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.retries import backoff_seconds, client_pause

LOG = logging.getLogger(__name__)
TEXT = "text/plain, */*"
# A log stream is reopened after this many seconds without data, because its connection may be dead.
_IDLE_SECONDS = 60.0
# A log stream that stayed open this long without output counts as working, so its end is not treated as a failure.
_WORKING_SECONDS = 2.0
_STATUS_SECONDS = 3.0  # How long to wait for a container's exit to appear in its Pod's status.
_NO_LOG_CODES = frozenset({HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_FOUND})

Confirm = Callable[[], Coroutine[Any, Any, None]]


class LogLost(SandberthError):  # noqa: N818
    """The log was deleted before its end had been read."""


class _Container(Enum):
    RUNNING = auto()
    ENDED = auto()
    RESTARTED = auto()  # The container has restarted, so the log being followed is now its `previous` log.
    GONE = auto()


@dataclass(slots=True)
class _Attempt:
    """What happened to one stream."""

    has_output: bool = False
    has_worked: bool = False
    error: ApiError | Unreachable | None = None

    @property
    def is_rejected(self) -> bool:
        """Whether the API server or the kubelet answered that it does not have the log."""
        return isinstance(self.error, ApiError) and self.error.status in _NO_LOG_CODES


async def confirmed_stream(
    connection: Connection,
    path: str,
    params: Mapping[str, str | int],
    confirm: Confirm,
    *,
    idle_seconds: float | None = None,
    opened: Callable[[], None] = lambda: None,
) -> AsyncGenerator[bytes, None]:
    """Yield the bytes of one log stream, unless `confirm` raises because it may come from another Pod."""
    checks: list[asyncio.Task[None]] = []

    def check() -> None:
        # The check cannot wait for the first output, which may be the program's last words before its Pod is replaced.
        checks.append(asyncio.create_task(confirm()))
        opened()

    try:
        stream = connection.stream(path, params, idle_seconds=idle_seconds, accept=TEXT, opened=check)
        async with aclosing(stream):
            async for chunk in stream:
                await checks[0]
                yield chunk
    finally:
        await cancel(*checks)


class FollowedLog:
    """The log at `path`, with the query `params`.

    `pod` is the Pod now, `read_pod` returns None once it is gone, and `confirm` raises once another Pod has its name.
    """

    def __init__(
        self,
        connection: Connection,
        path: str,
        params: Mapping[str, str | int],
        *,
        pod: Mapping[str, Any],
        read_pod: Callable[[], Awaitable[Mapping[str, Any] | None]],
        confirm: Confirm,
        retry_seconds: float,
    ) -> None:
        self._connection = connection
        self._path = path
        self._read_pod = read_pod
        self._confirm = confirm
        self._retry_seconds = retry_seconds
        self._name = str(params.get("container") or pod["spec"]["containers"][0]["name"])
        self._uid = pod["metadata"]["uid"]
        self._restarts = self._status(pod).get("restartCount", 0)
        self._container = _Container.RUNNING
        self._was_opened = False
        self._is_drained = False  # Whether the last log stream that the kubelet served ended without an error.
        self._position = LogPosition(keeps_timestamps="timestamps" in params)
        self._tail = params.get("tailLines")
        self._is_tail_checked = self._tail is None
        self._since = time.monotonic() - int(params["sinceSeconds"]) if "sinceSeconds" in params else None

    async def chunks(self) -> AsyncGenerator[bytes, None]:
        """Yield the log's bytes. Raises LogLost, Unreachable after `retry_seconds` of failures, and ApiError."""
        worked_at = time.monotonic()
        failures = 0
        while True:
            # 1. Open a log stream and yield its chunks until it ends.
            attempt = _Attempt()
            async with aclosing(self._stream(attempt)) as chunks:
                async for chunk in chunks:
                    yield chunk
            if attempt.has_worked:
                worked_at = time.monotonic()
                failures = 0
            # 2. Stop if the container has ended and all of its log has been delivered.
            if await self._settle(attempt):
                return
            # 3. Open a new log stream, unless all streams have failed for `retry_seconds`.
            failures += 1
            text = self._position.node_error or "the node ends the stream although the container has not ended"
            cause = attempt.error or ConnectionError(text)
            pause = client_pause(cause, failures)
            if not attempt.has_worked and time.monotonic() + pause > worked_at + self._retry_seconds:
                if not self._was_opened:
                    raise cause
                text = f"the log could not be resumed within {self._retry_seconds:g} s: {cause}"
                raise Unreachable("GET", self._path, ConnectionError(text)) from cause
            LOG.debug("%s: %s; next try in %.1f s", self._path, cause, pause)
            await asyncio.sleep(pause)
            await self._confirm()

    async def _stream(self, attempt: _Attempt) -> AsyncGenerator[bytes, None]:
        """Yield the new bytes of one stream, and record the result in `attempt`. Raise errors that would recur."""
        gaps = self._position.gaps
        waiting_since = math.inf

        def opened() -> None:
            nonlocal waiting_since
            self._was_opened = True
            waiting_since = time.monotonic()

        try:
            await self._check_tail()
            self._position.begin_stream()
            params = {**self._params(), **self._start(), "follow": "true"}
            stream = confirmed_stream(
                self._connection, self._path, params, self._confirm, idle_seconds=_IDLE_SECONDS, opened=opened
            )
            async with aclosing(stream):
                async for chunk in stream:
                    if new := self._position.advance(chunk):
                        if self._position.gaps > gaps and not attempt.has_output:
                            LOG.warning("the node rotated the log while it was followed, so some output may be missing")
                        attempt.has_output = True
                        yield new
                    if new or not self._position.node_error:
                        waiting_since = time.monotonic()
        except ApiError as error:
            attempt.error = error
            # A kubelet that has just restarted rejects requests for Pods that it does not know yet.
            if not error.is_transient and not (attempt.is_rejected and self._was_opened):
                raise
        except Unreachable as error:
            attempt.error = error
            if self._connection.is_closed:
                raise
        attempt.has_worked = attempt.has_output or time.monotonic() - waiting_since >= _WORKING_SECONDS

    async def _settle(self, attempt: _Attempt) -> bool:
        """Update what is known after a stream, and return whether the log is over. Raises LogLost."""
        node_error = self._position.node_error
        is_broken = attempt.error is not None and not attempt.is_rejected
        # No more output will come if a log stream that was opened after the container's exit delivered nothing.
        if self._container is not _Container.RUNNING and not is_broken and not attempt.has_output:
            if self._is_drained:
                return True
            if node_error:
                raise LogLost(node_error)
        if is_broken:
            self._is_drained = False
        elif attempt.has_worked or not (attempt.is_rejected or node_error):
            self._is_drained = True
        await self._update_container(_STATUS_SECONDS if attempt.error is None else 0.0)
        if self._container is _Container.GONE:
            if self._is_drained:
                return True
            raise LogLost("the stream broke, and meanwhile the Pod or its container was deleted or replaced")
        # Fetch only the log's last line, to check whether it has already been received. Opening a new log stream would
        # be slower, because a stream repeats all lines of the last second or two.
        if self._is_drained and self._container is not _Container.RUNNING:
            # Ignore a failed read of the last line, because the next log stream will meet the same error and handle it.
            with suppress(ApiError, Unreachable):
                return self._position.ends_with(await self._last_line({}))
        return False

    async def _check_tail(self) -> None:
        """Replace a `tail` that selects no lines by a fixed start, because the log may grow between two streams."""
        if not self._is_tail_checked:
            line = await self._last_line(self._start())
            if self._tail == 0:
                self._position.advance(line)
            if self._tail == 0 or not line:
                self._tail = None
            self._is_tail_checked = True

    async def _last_line(self, start: Mapping[str, str | int]) -> bytes:
        params = {**self._params(), **start, "tailLines": 1}
        return await self._connection.list(self._path, params, timeout_seconds=None, accept=TEXT)

    def _params(self) -> dict[str, str | int]:
        previous = {"previous": "true"} if self._container is _Container.RESTARTED else {}
        return {"container": self._name, "timestamps": "true", **previous}

    def _start(self) -> dict[str, str | int]:
        """Return the query parameters that say where the next stream starts."""
        if since_time := self._position.since_time:
            return {"sinceTime": since_time}
        start = {} if self._tail is None else {"tailLines": self._tail}
        if self._since is not None:
            start["sinceSeconds"] = round(time.monotonic() - self._since)
        return start

    async def _update_container(self, wait_seconds: float) -> None:
        """Read the container's state, and wait up to `wait_seconds` for it to end."""
        deadline = time.monotonic() + wait_seconds
        tries = 0
        while True:
            self._container = self._state(await self._read_pod())
            if self._container is not _Container.RUNNING or time.monotonic() >= deadline:
                return
            tries += 1
            await asyncio.sleep(backoff_seconds(tries, first=0.05, longest=0.25))

    def _state(self, pod: Mapping[str, Any] | None) -> _Container:
        if pod is None or pod["metadata"]["uid"] != self._uid:
            return _Container.GONE
        status = self._status(pod)
        restarts = status.get("restartCount", 0) - self._restarts
        state = status.get("state") or {}
        if restarts > 0:
            # After a container restart, the log being streamed becomes the container's `previous` log. The kubelet
            # keeps only one previous log, so that log is gone once the restarted container ends too.
            return _Container.RESTARTED if restarts == 1 and "waiting" not in state else _Container.GONE
        has_ended = "terminated" in state or ("waiting" in state and "terminated" in (status.get("lastState") or {}))
        is_pod_over = (pod.get("status") or {}).get("phase") in {"Succeeded", "Failed"}
        return _Container.ENDED if has_ended or is_pod_over else _Container.RUNNING

    def _status(self, pod: Mapping[str, Any]) -> Mapping[str, Any]:
        lists = ("containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses")
        statuses = (each for key in lists for each in (pod.get("status") or {}).get(key) or ())
        return next((each for each in statuses if each["name"] == self._name), {})
