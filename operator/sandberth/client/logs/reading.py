"""Reads and follows a Sandbox's log."""

import logging
import math
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from functools import partial

from sandberth.client.errors import Forbidden, SandboxNotFound
from sandberth.client.locating import LocatedPod, Locator
from sandberth.client.logs.following import ACCEPT_TEXT, FollowedLog, LogLost, confirmed_stream
from sandberth.client.milestones import Snapshot
from sandberth.client.rejections import translate_pod_error
from sandberth.client.requests import SandboxApi
from sandberth.kube.api.client import Client as Connection
from sandberth.kube.api.errors import ApiError

LOG = logging.getLogger(__name__)


class Logs:
    """The log of one container of a Sandbox's Pod. If `tail` is None, the log is read from its beginning."""

    def __init__(
        self,
        requests: SandboxApi,
        locator: Locator,
        sandbox: Snapshot,
        container: str | None,
        *,
        tail: int | None,
        timestamps: bool,
        since_seconds: float | None = None,
        on_gap: Callable[[], None] | None = None,
    ) -> None:
        self._requests = requests
        self._locator = locator
        self._on_gap = on_gap
        self._namespace = sandbox.namespace
        self._name = sandbox.name
        container = sandbox.container if container is None else container
        self._params: dict[str, str | int] = {"container": container} if container else {}
        if tail is not None:
            self._params["tailLines"] = tail
        if since_seconds is not None:
            self._params["sinceSeconds"] = math.ceil(since_seconds)
        if timestamps:
            self._params["timestamps"] = "true"

    async def read(self) -> str:
        return await self._locator.with_pod(self._read)

    async def _read(self, pod: LocatedPod) -> str:
        async def send(connection: Connection) -> bytes:
            return await connection.list(f"{pod.path}/log", self._params, timeout_seconds=None, accept=ACCEPT_TEXT)

        try:
            content = await self._requests.send(
                "get", "pods/log", self._namespace, send, name=self._name, needs_slot=False
            )
        except ApiError as error:
            translated = translate_pod_error(error, self._namespace, self._name)
            if translated is error:
                raise
            raise translated from error
        await self._locator.confirm(pod)
        return content.decode("utf-8", "replace")

    async def follow(self) -> AsyncGenerator[str]:
        """Yield log lines without newlines until the container ends. A broken stream is resumed."""
        unfinished = bytearray()
        async with aclosing(self.chunks(follow=True)) as chunks:
            async for chunk in chunks:
                unfinished += chunk
                if b"\n" in chunk:
                    lines = unfinished.split(b"\n")
                    unfinished = lines.pop()
                    for line in lines:
                        yield line.decode("utf-8", "replace")
        if unfinished:
            yield unfinished.decode("utf-8", "replace")

    async def chunks(self, *, follow: bool) -> AsyncGenerator[bytes]:
        async def start(pod: LocatedPod) -> tuple[bytes, AsyncGenerator[bytes]]:
            chunks = self._chunks(pod, follow=follow)
            # The log is not requested until its first chunk is read. Read that chunk here, so that `with_pod` can retry
            # if the Pod is missing.
            first = await anext(chunks, b"")
            return first, chunks

        first, rest = await self._locator.with_pod(start)
        async with aclosing(rest):
            if first:
                yield first
            async for chunk in rest:
                yield chunk

    async def _chunks(self, pod: LocatedPod, *, follow: bool) -> AsyncGenerator[bytes]:
        try:
            chunks = await self._open(pod, follow=follow)
            async with aclosing(chunks):
                async for chunk in chunks:
                    yield chunk
        except LogLost as error:
            text = f"has lost the end of its log: {error}"
            raise SandboxNotFound(self._namespace, self._name, text, reason="NotFound", message=str(error)) from error
        except Forbidden:
            # A Forbidden error comes from reading the Pod, not its log, and already names the missing permission.
            raise
        except ApiError as error:
            translated = self._requests.translate_error(error, "get", "pods/log", self._namespace, self._name)
            raise translate_pod_error(translated, self._namespace, self._name) from error

    async def _open(self, pod: LocatedPod, *, follow: bool) -> AsyncGenerator[bytes]:
        connection = await self._requests.connection()
        path = f"{pod.path}/log"
        confirm = partial(self._locator.confirm, pod)
        params = {**self._params, "follow": str(follow).lower()}
        if not follow:
            return confirmed_stream(connection, path, params, confirm)
        try:
            body = pod.body or await self._locator.body_of(pod)
        except Forbidden as error:
            LOG.warning("the log will end early if its stream breaks, because %s", error.message)
            return confirmed_stream(connection, path, params, confirm)
        if body is None:
            raise SandboxNotFound(self._namespace, self._name, "has no Pod", reason="NotFound")
        log = FollowedLog(
            connection,
            path,
            self._params,
            pod=body,
            read_pod=lambda: self._locator.body_of(pod),
            confirm=confirm,
            retry_seconds=self._requests.timeout_seconds,
            on_gap=self._on_gap,
        )
        return log.chunks()
