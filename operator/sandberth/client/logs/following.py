"""Follows the log of one container until that container has ended, over as many streams as it takes.

A log stream has no pings, so load balancers close it when the program is silent. The end of a stream also proves
nothing, because the API server ends it normally when the kubelet restarts. So after each stream the Pod's status
decides whether the log is over, and `LogPosition` joins the next stream to what has been delivered.
"""

import asyncio
import logging
import math
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from enum import Enum, auto
from http import HTTPStatus
from typing import Any

from sandberth.client.logs.position import LogPosition
from sandberth.client.tasks import cancel
from sandberth.core.errors import SandberthError
from sandberth.kube.api import clock
from sandberth.kube.api.client import Client as Connection
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.retries import backoff_seconds, client_pause

LOG = logging.getLogger(__name__)
ACCEPT_TEXT = "text/plain, */*"
# A log stream is reopened after this many seconds without data, because its connection may be dead.
_IDLE_SECONDS = 60.0
# A log stream that stayed open this long without output counts as working, so its end is not treated as a failure.
_WORKING_SECONDS = 2.0
_STATUS_SECONDS = 3.0  # How long to wait for a container's exit to appear in its Pod's status.
_NO_LOG_CODES = frozenset({HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_FOUND})
_CONTAINER_STATUS_LISTS = ("containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses")

Confirm = Callable[[], Coroutine[Any, Any, None]]


class LogLost(SandberthError):  # noqa: N818
    """The log was deleted before its end had been read."""


class _ContainerState(Enum):
    RUNNING = auto()
    ENDED = auto()
    RESTARTED = auto()  # The container has restarted, so the log being followed is now its `previous` log.
    GONE = auto()


@dataclass(slots=True)
class _Attempt:
    """What happened to one stream."""

    has_output: bool = False
    has_worked: bool = False  # Whether it had output, or stayed open for `_WORKING_SECONDS`.
    error: ApiError | Unreachable | None = None

    @property
    def is_rejected(self) -> bool:
        """Whether the API server or the kubelet answered that it does not have the log."""
        return isinstance(self.error, ApiError) and self.error.status in _NO_LOG_CODES

    @property
    def is_broken(self) -> bool:
        return self.error is not None and not self.is_rejected


async def confirmed_stream(
    connection: Connection,
    path: str,
    params: Mapping[str, str | int],
    confirm: Confirm,
    *,
    idle_seconds: float | None = None,
    opened: Callable[[], None] = lambda: None,
) -> AsyncGenerator[bytes]:
    """Yield the bytes of one log stream, unless `confirm` raises because it may come from another Pod."""
    checks: list[asyncio.Task[None]] = []  # `start_check` adds the check when the stream opens, before any chunk.

    def start_check() -> None:
        # The check cannot wait for the first output, because the Pod may be replaced right after printing it.
        checks.append(asyncio.create_task(confirm()))
        opened()

    try:
        stream = connection.stream(path, params, idle_seconds=idle_seconds, accept=ACCEPT_TEXT, opened=start_check)
        async with aclosing(stream):
            async for chunk in stream:
                await checks[0]
                yield chunk
    finally:
        await cancel(*checks)


def _warn_of_gap() -> None:
    LOG.warning("the node rotated the log while it was followed, so some output may be missing")


class FollowedLog:
    """The log at `path`, with the query `params`.

    `pod` is the Pod's current body. `read_pod` reads it again, and returns None once it is gone. `confirm` raises once
    another Pod has its name. `on_gap` is called when the log cannot be resumed where it broke off.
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
        on_gap: Callable[[], None] | None = None,
    ) -> None:
        self._connection = connection
        self._path = path
        self._read_pod = read_pod
        self._confirm = confirm
        self._retry_seconds = retry_seconds
        self._on_gap = on_gap or _warn_of_gap
        self._container_name = str(params.get("container") or pod["spec"]["containers"][0]["name"])
        self._pod_uid = pod["metadata"]["uid"]
        self._initial_restart_count = self._container_status(pod).get("restartCount", 0)
        self._container_state = _ContainerState.RUNNING
        self._was_opened = False
        self._is_drained = False  # Whether the last log stream that the kubelet served ended without an error.
        self._position = LogPosition(keeps_timestamps="timestamps" in params)
        self._tail = params.get("tailLines")
        self._is_tail_resolved = self._tail is None
        self._since_at: float | None = None  # The moment that `sinceSeconds` refers to, on the monotonic clock.
        if "sinceSeconds" in params:
            self._since_at = time.monotonic() - int(params["sinceSeconds"])

    async def chunks(self) -> AsyncGenerator[bytes]:
        """Yield the log's bytes. Raises LogLost, Unreachable after `retry_seconds` of failures, and ApiError."""
        worked_at = clock.now()
        failures = 0
        while True:
            # 1. Open a log stream and yield its chunks until it ends.
            attempt = _Attempt()
            async with aclosing(self._stream(attempt)) as chunks:
                async for chunk in chunks:
                    yield chunk
            if attempt.has_worked:
                worked_at = clock.now()
                failures = 0
            # 2. Stop if the container has ended and all of its log has been delivered.
            is_log_over = await self._record_end_of_stream(attempt)
            if is_log_over:
                return
            # 3. Open a new log stream, unless all streams have failed for `retry_seconds`.
            failures += 1
            cause = self._cause_of_end(attempt)
            give_up_at = worked_at + self._retry_seconds
            pause = client_pause(cause, failures, give_up_at - clock.now())
            if not attempt.has_worked and clock.now() + pause > give_up_at:
                if not self._was_opened:
                    raise cause
                text = f"the log could not be resumed within {self._retry_seconds:g} s: {cause}"
                raise Unreachable("GET", self._path, ConnectionError(text)) from cause
            LOG.debug("%s: %s; next try in %.1f s", self._path, cause, pause)
            await asyncio.sleep(pause)
            await self._confirm()

    def _cause_of_end(self, attempt: _Attempt) -> ApiError | Unreachable | ConnectionError:
        if attempt.error is not None:
            return attempt.error
        text = self._position.node_error or "the node ends the stream although the container has not ended"
        return ConnectionError(text)

    async def _stream(self, attempt: _Attempt) -> AsyncGenerator[bytes]:
        """Yield the new bytes of one stream, and record the result in `attempt`. Raise errors that would recur."""
        gaps_before = self._position.gaps
        silent_since = math.inf  # The silence counts only once the stream has opened.

        def opened() -> None:
            nonlocal silent_since
            self._was_opened = True
            silent_since = time.monotonic()

        try:
            await self._resolve_tail()
            self._position.begin_stream()
            params = {**self._base_params(), **self._start_params(), "follow": "true"}
            stream = confirmed_stream(
                self._connection, self._path, params, self._confirm, idle_seconds=_IDLE_SECONDS, opened=opened
            )
            async with aclosing(stream):
                async for chunk in stream:
                    output = self._position.advance(chunk)
                    if output:
                        if self._position.gaps > gaps_before and not attempt.has_output:
                            self._on_gap()
                        attempt.has_output = True
                        yield output
                    # Any data ends the silence, except the error message with which a kubelet may end the stream.
                    # A stream that was long silent before that message still counts as having worked.
                    if output or not self._position.node_error:
                        silent_since = time.monotonic()
        except ApiError as error:
            attempt.error = error
            # A kubelet that has just restarted rejects requests for Pods that it does not know yet.
            may_be_kubelet_restart = attempt.is_rejected and self._was_opened
            if not error.is_transient and not may_be_kubelet_restart:
                raise
        except Unreachable as error:
            attempt.error = error
            if self._connection.is_closed:
                raise
        attempt.has_worked = attempt.has_output or time.monotonic() - silent_since >= _WORKING_SECONDS

    async def _record_end_of_stream(self, attempt: _Attempt) -> bool:
        """Update what is known after a stream, and return whether the log is over. Raises LogLost."""
        node_error = self._position.node_error
        # 1. No more output will come if a log stream that was opened after the container's exit delivered nothing.
        was_opened_after_exit = self._container_state is not _ContainerState.RUNNING
        if was_opened_after_exit and not attempt.is_broken and not attempt.has_output:
            if self._is_drained:
                return True
            if node_error:
                raise LogLost(node_error)
        # 2. Note whether the stream ended cleanly, unless the kubelet refused to serve it.
        got_error_response = attempt.is_rejected or bool(node_error)
        was_served = attempt.has_worked or not got_error_response
        if attempt.is_broken:
            self._is_drained = False
        elif was_served:
            self._is_drained = True
        # 3. Let the container's state decide. After a clean end, its exit may take a moment to show in the status.
        wait_seconds = _STATUS_SECONDS if attempt.error is None else 0.0
        await self._update_container_state(wait_seconds)
        if self._container_state is _ContainerState.GONE:
            if self._is_drained:
                return True
            raise LogLost("the stream broke, and meanwhile the Pod or its container was deleted or replaced")
        if self._container_state is _ContainerState.RUNNING or not self._is_drained:
            return False
        return await self._has_received_last_line()

    async def _has_received_last_line(self) -> bool:
        """Return whether the log's last line has been delivered.

        Fetching only that line is faster than a new stream, which repeats the last second or two.
        """
        try:
            line = await self._last_line(start_params={})
        except ApiError, Unreachable:
            return False  # The next log stream will meet the same error and handle it.
        return self._position.ends_with(line)

    async def _resolve_tail(self) -> None:
        """Drop `tailLines` if it is 0 or the log is empty.

        Such a stream may end before its first line, and so leave no position to resume from. The next one would count
        `tailLines` from the log's new end, and miss lines that were printed in between.
        """
        if self._is_tail_resolved:
            return
        last_line = await self._last_line(self._start_params())
        if self._tail == 0:
            self._position.advance(last_line)  # Count the line as delivered, so that the log starts after it.
            self._tail = None
        elif not last_line:
            self._tail = None  # The log is still empty, so every line that comes is new.
        self._is_tail_resolved = True

    async def _last_line(self, start_params: Mapping[str, str | int]) -> bytes:
        params = {**self._base_params(), **start_params}
        params["tailLines"] = 1
        return await self._connection.list(self._path, params, timeout_seconds=None, accept=ACCEPT_TEXT)

    def _base_params(self) -> dict[str, str | int]:
        params: dict[str, str | int] = {"container": self._container_name, "timestamps": "true"}
        if self._container_state is _ContainerState.RESTARTED:
            params["previous"] = "true"
        return params

    def _start_params(self) -> dict[str, str | int]:
        """Return the query parameters that say where the next stream starts."""
        if since_time := self._position.since_time:
            return {"sinceTime": since_time}
        params: dict[str, str | int] = {}
        if self._tail is not None:
            params["tailLines"] = self._tail
        if self._since_at is not None:
            params["sinceSeconds"] = round(time.monotonic() - self._since_at)
        return params

    async def _update_container_state(self, wait_seconds: float) -> None:
        """Read the container's state, and wait up to `wait_seconds` for it to end."""
        deadline = time.monotonic() + wait_seconds
        tries = 0
        while True:
            pod = await self._read_pod()
            self._container_state = self._state_in(pod)
            if self._container_state is not _ContainerState.RUNNING or time.monotonic() >= deadline:
                return
            tries += 1
            await asyncio.sleep(backoff_seconds(tries, first_seconds=0.05, max_seconds=0.25))

    def _state_in(self, pod: Mapping[str, Any] | None) -> _ContainerState:
        if pod is None or pod["metadata"]["uid"] != self._pod_uid:
            return _ContainerState.GONE
        status = self._container_status(pod)
        restarts = status.get("restartCount", 0) - self._initial_restart_count
        state = status.get("state") or {}
        if restarts > 0:
            # After a container restart, the log being streamed becomes the container's `previous` log. The kubelet
            # keeps only one previous log, so that log is gone once the restarted container ends too.
            if restarts == 1 and "waiting" not in state:
                return _ContainerState.RESTARTED
            return _ContainerState.GONE
        last_state = status.get("lastState") or {}
        is_waiting_to_restart = "waiting" in state and "terminated" in last_state
        pod_status = pod.get("status") or {}
        is_pod_over = pod_status.get("phase") in {"Succeeded", "Failed"}
        if "terminated" in state or is_waiting_to_restart or is_pod_over:
            return _ContainerState.ENDED
        return _ContainerState.RUNNING

    def _container_status(self, pod: Mapping[str, Any]) -> Mapping[str, Any]:
        pod_status = pod.get("status") or {}
        for key in _CONTAINER_STATUS_LISTS:
            statuses: Sequence[Mapping[str, Any]] = pod_status.get(key) or ()
            for status in statuses:
                if status["name"] == self._container_name:
                    return status
        return {}
