"""`AsyncClient` and `AsyncSandbox`: Sandboxes from a program that has an event loop."""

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
from sandberth.client.following import Follower, Gone, LookAgain, Mailbox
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
    """Sandboxes of one namespace of one cluster.

    The cluster is `kubeconfig`, else $KUBECONFIG, else ~/.kube/config, else that of the Pod this runs in; `namespace`
    is by default that of the kubeconfig's context or of the Pod. `request_timeout` bounds each request in seconds,
    repetitions included. Raises KubeconfigError where there is no cluster to be found.

    It opens its connections when they are first needed and belongs to the event loop that this happens in; use
    `async with`, or call `close`.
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
        """Close the connections. Sandboxes that are still being deleted are waited for."""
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
        """Give a new Sandbox that is there for the length of an `async with` block, and deleted after it.

        It is deleted also when the block, or the wait before it, ends by an exception or by cancellation.
        `keep` leaves it.
        `until`, `timeout` and `placed_within` are those of `AsyncSandbox.wait`; None does not wait. Raises what
        `create` and `wait` do.
        """
        made_up = None if name else a_name(prefix or DEFAULT_PREFIX)
        check_wait(self.namespace, name or made_up or "", until, timeout=timeout, placed_within=placed_within)
        return self._sandbox(name, made_up, until, timeout, placed_within, keep=keep, fields=fields)

    @asynccontextmanager
    async def _sandbox(
        self,
        name: str | None,
        made_up: str | None,
        until: Milestone | None,
        seconds: float,
        placed_within: float | None,
        *,
        keep: bool,
        fields: SandboxFields,
    ) -> AsyncIterator["AsyncSandbox"]:
        # Whoever is cancelled in the middle of the request must know what became of it, to delete it.
        creation = asyncio.create_task(self.create(name=name or made_up, **fields))
        try:
            sandbox = await asyncio.shield(creation)
            if until is not None:
                await sandbox.wait(until, timeout=seconds, placed_within=placed_within)
            yield sandbox
        except BaseException as error:
            if not keep:
                try:
                    await self._removed(creation, made_up)
                except SandberthError as second:
                    error.add_note(f"Sandbox {self.namespace}/{name or made_up} could not be deleted: {second}")
            raise
        else:
            if not keep:
                await self._removed(creation, made_up)

    async def _removed(self, creation: "asyncio.Task[AsyncSandbox]", made_up: str | None) -> None:
        """Return once a Sandbox is deleted; it is deleted also when nobody waits for that any longer."""
        removal = asyncio.create_task(self._remove(creation, made_up))
        self._removals.add(removal)
        removal.add_done_callback(self._removals.discard)
        await asyncio.shield(removal)

    async def _remove(self, creation: "asyncio.Task[AsyncSandbox]", made_up: str | None) -> None:
        """Delete what a create has made, once that is known; where it stays unknown, whatever has the made-up name."""
        try:
            sandbox = await creation
        except (SandberthError, TypeError) as error:
            is_unknown = isinstance(error, Unreachable) or (isinstance(error, ApiError) and error.is_transient)
            if made_up is not None and is_unknown:
                await self.delete(made_up)
            return  # there is none; whoever waited for it knows why
        await sandbox.delete()

    async def create(
        self, *, name: str | None = None, prefix: str = DEFAULT_PREFIX, **fields: Unpack[SandboxFields]
    ) -> "AsyncSandbox":
        """Create a Sandbox and return it at once; it stays until it is deleted.

        Without a `name` it gets one of its own. Raises InvalidSandbox, AlreadyExists, Forbidden, NotServed, and
        TypeError for an argument that there is not.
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
        """Delete a Sandbox of that name; return whether there was one. Its Pod goes at once."""
        return await self._requests.delete(self.namespace, name)

    async def watch(
        self, *, labels: Mapping[str, str] | str | None = None
    ) -> "AsyncGenerator[tuple[Change, AsyncSandbox], None]":
        """Yield every Sandbox there is as ADDED, then each change of them, for as long as it is iterated over.

        It goes on through breaks of the connection. What changes of a Sandbox meanwhile, or while you are busy, is told
        as one change.
        Leave by `contextlib.aclosing`, so that the watch ends at once.
        """
        params = _selector(labels)
        await self._requests.list(self.namespace, {**params, "fieldSelector": "metadata.name=none"})  # is it allowed?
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
class _Patience:
    """Until when something may take; each None for as long as it likes. Times are of the loop's clock."""

    began_at: float
    seconds: float | None
    placed_within: float | None
    unplaced_at: float  # since when it has no node, or when it had one last

    def deadline(self, *, is_placed: bool) -> tuple[float | None, float]:
        """Return when the next thing is due, and how long it then took."""
        limits = [(self.began_at, self.seconds), (self.unplaced_at, None if is_placed else self.placed_within)]
        due = [(since + limit, limit) for since, limit in limits if limit is not None]
        return min(due, default=(None, 0.0))


class AsyncSandbox:
    """One Sandbox. What it says of itself is as it was last seen: by `wait`, `refresh` or the call that returned it."""

    def __init__(self, requests: Requests, follower: Follower, snapshot: Snapshot) -> None:
        self._requests = requests
        self._follower = follower
        self._snapshot = snapshot
        self._executor = Executor(requests, snapshot.namespace, snapshot.name)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.namespace}/{self.name} {self.phase}>"

    @property
    def name(self) -> str:
        """Its name, which its Pod has too."""
        return self._snapshot.name

    @property
    def namespace(self) -> str:
        """Its namespace."""
        return self._snapshot.namespace

    @property
    def uid(self) -> str:
        """Its UID: the name may come back as another Sandbox, the UID never."""
        return self._snapshot.uid

    @property
    def manifest(self) -> dict[str, Any]:
        """The whole object, as the API server gave it."""
        return self._snapshot.manifest

    @property
    def status(self) -> SandboxStatus:
        """Its status: conditions, times, and the placement decision with its numbers."""
        return self._snapshot.status

    @property
    def phase(self) -> Phase:
        """Where it is in its life."""
        return self.status.phase or Phase.PENDING

    @property
    def node(self) -> str | None:
        """The node that it is placed on, None while it has none."""
        return self.status.node_name

    @property
    def pod_ip(self) -> str | None:
        """The address of its Pod, None while it has none."""
        return self.status.pod_ip

    async def refresh(self) -> Self:
        """Look again. Raises SandboxNotFound also where another Sandbox has the name by now."""
        self._snapshot = self._same(await self._requests.get(self.namespace, self.name))
        return self

    async def wait(
        self,
        until: Milestone = "ready",
        *,
        timeout: float | None = START_SECONDS,  # noqa: ASYNC109 - a deadline with an error that tells why
        placed_within: float | None = None,
    ) -> Self:
        """Wait until it is placed, running, ready, or finished (Succeeded or Failed); return it.

        Raises SandboxFailed for one that has ended instead, also with exit code 0,
        SandboxNotPlaced or SandboxNotReady after `timeout` seconds, with the reason, SandboxNotPlaced also after
        `placed_within` seconds without a node, InvalidSandbox where its spec cannot become a Pod, and SandboxNotFound.
        """
        check_wait(self.namespace, self.name, until, timeout=timeout, placed_within=placed_within)
        until = until or "ready"
        loop_time = asyncio.get_running_loop().time
        patience = _Patience(loop_time(), timeout, placed_within, unplaced_at=loop_time())
        async with self._follower.news_of(self.name) as mailbox:
            while True:
                was_placed = self._snapshot.is_placed()
                deadline, seconds = patience.deadline(is_placed=was_placed)
                try:
                    async with asyncio.timeout_at(deadline):
                        self._snapshot = await self._news(mailbox)
                except TimeoutError as error:
                    late = self._snapshot.lateness(until, seconds)
                    if self._follower.trouble is not None:
                        late.add_note(f"The API server could not be watched meanwhile: {self._follower.trouble}")
                    raise late from error
                if was_placed:
                    patience.unplaced_at = loop_time()
                if self._snapshot.has_come_to(until):
                    return self

    async def wait_deleted(self, *, timeout: float | None = START_SECONDS) -> None:  # noqa: ASYNC109
        """Wait until there is no such Sandbox any more. Raises TimeoutError."""
        async with asyncio.timeout(timeout), self._follower.news_of(self.name) as mailbox:
            try:
                while True:
                    await self._news(mailbox)
            except SandboxNotFound:
                return

    async def delete(self) -> bool:
        """Delete it, and no other of its name; return whether it was still there. Its Pod goes at once."""
        return await self._requests.delete(self.namespace, self.name, self.uid)

    async def exec(
        self,
        command: Sequence[str],
        *,
        stdin: bytes | str | None = None,
        env: Mapping[str, str] | None = None,
        timeout: float | None = EXEC_SECONDS,  # noqa: ASYNC109 - what ends the command too
        check: bool = False,
        container: str | None = None,
        max_output_bytes: int = MAX_OUTPUT_BYTES,
    ) -> ExecResult:
        """Run a command in the Sandbox; return its exit code and output once it has ended.

        `stdin` is all of its input; without it there is none. A command that cannot be started has exit code 127 (not
        found) or 126, as in a shell. Whatever ends the wait (`timeout` in seconds, cancellation, more output than
        `max_output_bytes`) also kills the command and its children, in images that have `env` and `sh`; ExecTimeout
        says whether. Raises CommandFailed with `check`, ExecTimeout, OutputTooLarge, ExecInterrupted,
        SandboxNotRunning, SandboxNotFound and Forbidden.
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
        """Give a command that runs for the length of an `async with` block: read it in pieces, write to it.

        However long its output, a few hundred KiB of it are kept at once. Leaving the block kills the command as `exec`
        does, if it still runs.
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
        """Return what its program has printed, or with `follow` an iterator over its lines until it ends.

        `tail` begins at the last so many lines. Raises SandboxNotRunning before the program has started.
        Without `follow`, `await` the result.
        """
        name = self._snapshot.container if container is None else container
        logs = Logs(self._requests, self.namespace, self.name, name, tail=tail, timestamps=timestamps)
        return logs.follow() if follow else logs.read()

    async def _news(self, mailbox: Mailbox) -> Snapshot:
        """Return what is newer than what is known; a late watch also tells of a Sandbox that had the name before."""
        while True:
            news = await mailbox.next()
            if isinstance(news, LookAgain):
                return self._same(await self._requests.get(self.namespace, self.name))
            if isinstance(news, Gone):
                if news.version > self._snapshot.version:
                    raise SandboxNotFound(self.namespace, self.name, "was deleted", reason="NotFound")
            elif Snapshot(news).version > self._snapshot.version:
                return self._same(news)

    def _same(self, body: dict[str, Any]) -> Snapshot:
        snapshot = Snapshot(body)
        if snapshot.uid != self.uid:
            raise SandboxNotFound(self.namespace, self.name, "was deleted, and another made", reason="NotFound")
        return snapshot


def _selector(labels: Mapping[str, str] | str | None) -> dict[str, str]:
    if not labels:
        return {}
    text = labels if isinstance(labels, str) else ",".join(f"{key}={value}" for key, value in labels.items())
    return {"labelSelector": text}


def _decoded(content: bytes) -> dict[str, Any]:
    return msgspec.json.decode(content, type=dict[str, Any])
