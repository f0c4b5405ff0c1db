"""`AsyncClient` and `AsyncSandbox`: the asyncio API. `make reference` generates `blocking.py` from it."""

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from types import TracebackType
from typing import Any, Literal, Self, Unpack, overload

import msgspec

from sandberth.client.changes import Change, Changes
from sandberth.client.errors import SandboxNotFound
from sandberth.client.execution import MAX_OUTPUT_BYTES, AsyncProcess, ExecResult, Executor
from sandberth.client.fields import SandboxFields, a_name, check_wait, sandbox_body
from sandberth.client.following import Follower, Gone, Mailbox, ReadAgain
from sandberth.client.locating import Locator
from sandberth.client.logs import Logs
from sandberth.client.requests import Requests
from sandberth.client.snapshot import Milestone, Snapshot
from sandberth.core.errors import SandberthError
from sandberth.kube.errors import ApiError, Unreachable
from sandberth.kube.informer import Informer
from sandberth.kube.kubeconfig import ClusterAccess, cluster_access
from sandberth.kube.names import Phase
from sandberth.kube.paths import sandbox_path
from sandberth.kube.sandbox import SandboxStatus
from sandberth.kube.store import Store, mapping_key

LOG = logging.getLogger(__name__)
START_SECONDS = 300.0
EXEC_SECONDS = 60.0
REQUEST_SECONDS = 30.0
DEFAULT_PREFIX = "sandbox"


class AsyncClient:
    """Manages the Sandboxes of one namespace.

    The cluster comes from `kubeconfig`, else $KUBECONFIG, else
    /.kube/config, else the Pod's service account. `namespace` defaults to that of the context or the Pod.
    `request_timeout` limits each request in seconds, including retries. Raises KubeconfigError if no cluster is found.

    Connections open on first use, which binds the client to that event loop. Use `async with` or call `close`.
    """

    def __init__(
        self,
        *,
        kubeconfig: str | Path | None = None,
        context: str | None = None,
        namespace: str | None = None,
        access: ClusterAccess | None = None,
        request_timeout: float = REQUEST_SECONDS,
    ) -> None:
        access = access or cluster_access(kubeconfig, context=context)
        self.namespace = namespace or access.namespace
        self._requests = Requests(access, timeout_seconds=request_timeout)
        self._follower = Follower(self._requests, self.namespace)
        self._removals: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Self:
        await self._requests.connection()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Wait for pending Sandbox deletes and close the connections."""
        if self._removals:
            await asyncio.gather(*self._removals, return_exceptions=True)
        await self._follower.stop()
        await self._requests.close()

    def sandbox(
        self,
        *,
        name: str | None = None,
        prefix: str = DEFAULT_PREFIX,
        until: Milestone | None = "ready",
        timeout: float = START_SECONDS,
        placed_within: float | None = None,
        keep: bool = False,
        **fields: Unpack[SandboxFields],
    ) -> AbstractAsyncContextManager["AsyncSandbox"]:
        """Create a Sandbox for an `async with` block and delete it afterwards, unless `keep` is set.

        It is also deleted after an exception or cancellation, in the block or while waiting. `until`, `timeout` and
        `placed_within` are passed to `AsyncSandbox.wait`; `until=None` does not wait. Raises the errors of `create` and
        `wait`.
        """
        generated = None if name else a_name(prefix or DEFAULT_PREFIX)
        check_wait(self.namespace, name or generated or "", until, timeout=timeout, placed_within=placed_within)
        return self._sandbox(name, generated, until, timeout, placed_within, keep=keep, fields=fields)

    @asynccontextmanager
    async def _sandbox(
        self,
        name: str | None,
        generated: str | None,
        until: Milestone | None,
        seconds: float,
        placed_within: float | None,
        *,
        keep: bool,
        fields: SandboxFields,
    ) -> AsyncIterator["AsyncSandbox"]:
        # A cancelled caller still needs the result of the create to delete the Sandbox.
        creation = asyncio.create_task(self.create(name=name or generated, **fields))
        try:
            sandbox = await asyncio.shield(creation)
            if until is not None:
                await sandbox.wait(until, timeout=seconds, placed_within=placed_within)
            yield sandbox
        except BaseException as error:
            if not keep:
                try:
                    await self._removed(creation, generated)
                except SandberthError as second:
                    error.add_note(f"Sandbox {self.namespace}/{name or generated} could not be deleted: {second}")
            raise
        else:
            if not keep:
                await self._removed(creation, generated)

    async def _removed(self, creation: "asyncio.Task[AsyncSandbox]", generated: str | None) -> None:
        """Delete the Sandbox and wait. The delete continues if the caller is cancelled."""
        removal = asyncio.create_task(self._remove(creation, generated))
        self._removals.add(removal)
        removal.add_done_callback(self._removals.discard)
        await asyncio.shield(removal)

    async def _remove(self, creation: "asyncio.Task[AsyncSandbox]", generated: str | None) -> None:
        """Wait for the create and delete its Sandbox. If the outcome is unknown, delete by the generated name."""
        try:
            sandbox = await creation
        except (SandberthError, TypeError) as error:
            is_unknown = isinstance(error, Unreachable) or (isinstance(error, ApiError) and error.is_transient)
            if generated is not None and is_unknown:
                await self.delete(generated)
            return  # the caller already has the create's error
        await sandbox.delete()

    async def create(
        self, *, name: str | None = None, prefix: str = DEFAULT_PREFIX, **fields: Unpack[SandboxFields]
    ) -> "AsyncSandbox":
        """Create a Sandbox and return it without waiting. It stays until it is deleted.

        Without `name`, a name is generated. Raises InvalidSandbox, AlreadyExists, Forbidden, NotServed, and TypeError
        for an unknown argument.
        """
        body = sandbox_body(self.namespace, name or a_name(prefix or DEFAULT_PREFIX), fields, now=datetime.now(UTC))
        return self._of(await self._requests.create(body))

    async def get(self, name: str) -> "AsyncSandbox":
        """Return a Sandbox as it is now. Raises SandboxNotFound."""
        return self._of(await self._requests.get(self.namespace, name))

    async def list(self, *, labels: Mapping[str, str] | str | None = None) -> "AsyncSandboxes":
        """Return the Sandboxes that have all these labels (a mapping, or a selector as kubectl takes it)."""
        return [self._of(body) for body in await self._requests.list(self.namespace, _selector(labels))]

    async def delete(self, name: str) -> bool:
        """Delete a Sandbox by name and return whether it existed. Its Pod is deleted immediately."""
        return await self._requests.delete(self.namespace, name)

    async def watch(
        self, *, labels: Mapping[str, str] | str | None = None
    ) -> "AsyncGenerator[tuple[Change, AsyncSandbox], None]":
        """Yield every existing Sandbox as ADDED, then each change.

        The watch reconnects automatically. Changes of one Sandbox during an outage, or while you are busy, are merged.
        Use `contextlib.aclosing` to end the watch immediately.
        """
        params = _selector(labels)
        await self._requests.list(self.namespace, {**params, "fieldSelector": "metadata.name=none"})  # checks access
        store: Store[dict[str, Any]] = Store(mapping_key)
        changes = Changes()
        store.subscribe(changes.put)
        connection = await self._requests.connection()
        informer = Informer(connection, sandbox_path(self.namespace), store, _decoded, params=params)
        following = asyncio.create_task(informer.run())
        following.add_done_callback(lambda _: changes.wake())
        try:
            while True:
                change = await changes.next()
                if following.done():
                    await following
                if change is not None:
                    yield change[0], self._of(change[1])
        finally:
            following.cancel()
            await asyncio.gather(following, return_exceptions=True)

    def _of(self, body: dict[str, Any]) -> "AsyncSandbox":
        return AsyncSandbox(self._requests, self._follower, Snapshot(body))


AsyncSandboxes = list["AsyncSandbox"]  # inside the class, `list` is a method


@dataclass(slots=True)
class _WaitLimits:
    """The time limits of a wait, on the event loop's clock. None means unlimited."""

    began_at: float
    seconds: float | None
    placed_within: float | None
    unplaced_at: float  # when it last had a node, or the start of the wait

    def deadline(self, *, is_placed: bool) -> tuple[float | None, float]:
        """Return the next deadline and its limit in seconds."""
        limits = [(self.began_at, self.seconds), (self.unplaced_at, None if is_placed else self.placed_within)]
        due = [(since + limit, limit) for since, limit in limits if limit is not None]
        return min(due, default=(None, 0.0))


class AsyncSandbox:
    """One Sandbox. Properties show the state last read by `wait`, `refresh` or the call that returned it."""

    def __init__(self, requests: Requests, follower: Follower, snapshot: Snapshot) -> None:
        self._requests = requests
        self._follower = follower
        self._snapshot = snapshot
        self._locator = Locator(requests, lambda: self._snapshot)
        self._executor = Executor(requests, self._locator, snapshot.namespace, snapshot.name)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.namespace}/{self.name} {self.phase}>"

    @property
    def name(self) -> str:
        """The name of the Sandbox."""
        return self._snapshot.name

    @property
    def namespace(self) -> str:
        """The namespace."""
        return self._snapshot.namespace

    @property
    def uid(self) -> str:
        """The UID. Unlike the name, it is never reused."""
        return self._snapshot.uid

    @property
    def manifest(self) -> dict[str, Any]:
        """The complete object from the API server."""
        return self._snapshot.manifest

    @property
    def status(self) -> SandboxStatus:
        """The status: conditions, times and the placement decision."""
        return self._snapshot.status

    @property
    def phase(self) -> Phase:
        """The lifecycle phase."""
        return self.status.phase or Phase.PENDING

    @property
    def node(self) -> str | None:
        """The node that it is placed on, None while it has none."""
        return self.status.node_name

    @property
    def pod_name(self) -> str | None:
        """The name of its Pod, None while it has none. After a warm start it differs from `name`."""
        return self._snapshot.pod_name

    @property
    def pod_ip(self) -> str | None:
        """The address of its Pod, None while it has none."""
        return self.status.pod_ip

    async def refresh(self) -> Self:
        """Read the Sandbox again. Raises SandboxNotFound if it was deleted or replaced."""
        self._snapshot = self._snapshot.updated(await self._requests.get(self.namespace, self.name))
        return self

    async def wait(
        self,
        until: Milestone = "ready",
        *,
        timeout: float | None = START_SECONDS,  # noqa: ASYNC109 - the timeout error includes the reason
        placed_within: float | None = None,
    ) -> Self:
        """Wait until the Sandbox is placed, running, ready, or finished (Succeeded or Failed), and return it.

        Raises SandboxFailed if it ends instead, even with exit code 0. Raises SandboxNotPlaced or SandboxNotReady, with
        the reason, after `timeout` seconds, and SandboxNotPlaced after `placed_within` seconds without a node. Raises
        InvalidSandbox if its spec cannot become a Pod, and SandboxNotFound.
        """
        check_wait(self.namespace, self.name, until, timeout=timeout, placed_within=placed_within)
        until = until or "ready"
        loop_time = asyncio.get_running_loop().time
        limits = _WaitLimits(loop_time(), timeout, placed_within, unplaced_at=loop_time())
        async with self._follower.subscribe(self.name) as mailbox:
            while True:
                was_placed = self._snapshot.is_placed()
                deadline, seconds = limits.deadline(is_placed=was_placed)
                try:
                    async with asyncio.timeout_at(deadline):
                        self._snapshot = await self._next_snapshot(mailbox)
                except TimeoutError as error:
                    late = self._snapshot.lateness(until, seconds)
                    if self._follower.trouble is not None:
                        late.add_note(f"The API server could not be watched meanwhile: {self._follower.trouble}")
                    raise late from error
                if was_placed:
                    limits.unplaced_at = loop_time()
                if self._snapshot.has_come_to(until):
                    return self

    async def wait_deleted(self, *, timeout: float | None = START_SECONDS) -> None:  # noqa: ASYNC109
        """Wait until the Sandbox is deleted. Raises TimeoutError."""
        async with asyncio.timeout(timeout), self._follower.subscribe(self.name) as mailbox:
            try:
                while True:
                    await self._next_snapshot(mailbox)
            except SandboxNotFound:
                return

    async def delete(self) -> bool:
        """Delete this Sandbox by UID and return whether it existed. Its Pod is deleted immediately."""
        return await self._requests.delete(self.namespace, self.name, self.uid)

    async def exec(
        self,
        command: Sequence[str],
        *,
        stdin: bytes | str | None = None,
        env: Mapping[str, str] | None = None,
        timeout: float | None = EXEC_SECONDS,  # noqa: ASYNC109 - the timeout also kills the command
        check: bool = False,
        container: str | None = None,
        max_output_bytes: int = MAX_OUTPUT_BYTES,
    ) -> ExecResult:
        """Run a command in the Sandbox and return its exit code and output.

        `stdin` is the complete input; the default is none. A command that cannot start has exit code 127 (not found) or
        126, as in a shell. After `timeout` seconds, cancellation or more than `max_output_bytes` of output, the command
        and its children are killed. This needs `env` and `sh` in the image; see `ExecTimeout.killed`.

        Raises CommandFailed (with `check`), ExecTimeout, OutputTooLarge, ExecInterrupted, SandboxNotRunning,
        SandboxNotFound and Forbidden.
        """
        result = await self._executor.run(
            command,
            self._snapshot.container if container is None else container,
            stdin=stdin,
            env=env or {},
            seconds=timeout,
            max_output_bytes=max_output_bytes,
        )
        return result.check() if check else result

    def process(
        self,
        command: Sequence[str],
        *,
        stdin: bool = False,
        env: Mapping[str, str] | None = None,
        timeout: float | None = None,
        container: str | None = None,
    ) -> AbstractAsyncContextManager[AsyncProcess]:
        """Run a command during an `async with` block, with streaming input and output.

        At most a few hundred KiB of output are buffered. Leaving the block kills a running command, as `exec` does.
        """
        return self._executor.process(
            command,
            self._snapshot.container if container is None else container,
            stdin=stdin,
            env=env or {},
            seconds=timeout,
        )

    @overload
    def logs(
        self,
        *,
        follow: Literal[False] = False,
        tail: int | None = None,
        timestamps: bool = False,
        container: str | None = None,
    ) -> Awaitable[str]: ...

    @overload
    def logs(
        self, *, follow: Literal[True], tail: int | None = None, timestamps: bool = False, container: str | None = None
    ) -> AsyncGenerator[str, None]: ...

    def logs(
        self, *, follow: bool = False, tail: int | None = None, timestamps: bool = False, container: str | None = None
    ) -> Awaitable[str] | AsyncGenerator[str, None]:
        """Return the container's log, or with `follow` an iterator over its lines until the container ends.

        `tail` starts that many lines before the end. Raises SandboxNotRunning before the container has started.
        Without `follow`, `await` the result.
        """
        name = self._snapshot.container if container is None else container
        logs = Logs(self._requests, self._locator, self.namespace, self.name, name, tail=tail, timestamps=timestamps)
        return logs.follow() if follow else logs.read()

    async def _next_snapshot(self, mailbox: Mailbox) -> Snapshot:
        """Return the next newer state. A lagging watch can also report an earlier Sandbox with the same name."""
        while True:
            update = await mailbox.next()
            if isinstance(update, ReadAgain):
                return self._snapshot.updated(await self._requests.get(self.namespace, self.name))
            if isinstance(update, Gone):
                if update.version > self._snapshot.version:
                    raise SandboxNotFound(self.namespace, self.name, "was deleted", reason="NotFound")
            elif Snapshot(update).version > self._snapshot.version:
                return self._snapshot.updated(update)


def _selector(labels: Mapping[str, str] | str | None) -> dict[str, str]:
    if not labels:
        return {}
    text = labels if isinstance(labels, str) else ",".join(f"{key}={value}" for key, value in labels.items())
    return {"labelSelector": text}


def _decoded(content: bytes) -> dict[str, Any]:
    return msgspec.json.decode(content, type=dict[str, Any])
