"""`Client` and `Sandbox`: the same for programs without an event loop, one line for each method of `asynchronous.py`.

Everything runs in an event loop of its own, in a thread: so it works inside Jupyter, and any number of threads may use
one Client and its Sandboxes at once.
"""

import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager
from pathlib import Path
from types import TracebackType
from typing import Any, Literal, Self, TypeVar, Unpack, overload

from sandberth.client.asynchronous import (
    EXEC_SECONDS,
    REQUEST_SECONDS,
    START_SECONDS,
    AsyncClient,
    AsyncSandbox,
)
from sandberth.client.background import BackgroundLoop
from sandberth.client.changes import Change
from sandberth.client.execution import MAX_OUTPUT_BYTES, AsyncProcess, Chunk, ExecResult
from sandberth.client.fields import SandboxFields
from sandberth.client.snapshot import Milestone
from sandberth.kube.kubeconfig import ClusterAccess
from sandberth.kube.names import Phase
from sandberth.kube.sandbox import SandboxStatus

T = TypeVar("T")
S = TypeVar("S")


class Client:
    """Sandboxes of one namespace of one cluster; see `AsyncClient` for where it looks for them.

    Use it in a `with` block, or call `close`; else it is closed with the last reference to it and its Sandboxes. It may
    be shared by threads, and must be made anew after a fork.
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
        self._loop = BackgroundLoop()
        self._client = AsyncClient(
            kubeconfig=kubeconfig, context=context, namespace=namespace, access=access, request_timeout=request_timeout
        )
        weakref.finalize(self, self._loop.close, self._client.close)  # also where nobody calls `close`

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    @property
    def namespace(self) -> str:
        """The namespace of its Sandboxes."""
        return self._client.namespace

    def close(self) -> None:
        """Close the connections and end the thread."""
        self._loop.close(self._client.close)

    def sandbox(
        self,
        *,
        name: str | None = None,
        prefix: str = "sandbox",
        until: Milestone | None = "ready",
        timeout: float = START_SECONDS,
        placed_within: float | None = None,
        keep: bool = False,
        **fields: Unpack[SandboxFields],
    ) -> AbstractContextManager["Sandbox"]:
        """Give a new Sandbox that is there for the length of a `with` block, and deleted after it.

        It is deleted also when the block, or the wait before it, ends by an exception or by Ctrl-C; `keep` leaves it.
        `until`, `timeout` and `placed_within` are those of `Sandbox.wait`; None does not wait. Raises what `create` and
        `wait` do.
        """
        manager = self._client.sandbox(
            name=name, prefix=prefix, until=until, timeout=timeout, placed_within=placed_within, keep=keep, **fields
        )
        return _entered(self._loop, manager, self._of)

    def create(self, *, name: str | None = None, prefix: str = "sandbox", **fields: Unpack[SandboxFields]) -> "Sandbox":
        """Create a Sandbox and return it at once; it stays until it is deleted.

        Without a `name` it gets one of its own. Raises InvalidSandbox, AlreadyExists, Forbidden, NotServed, and
        TypeError for an argument that there is not.
        """
        return self._of(self._loop.call(self._client.create(name=name, prefix=prefix, **fields)))

    def get(self, name: str) -> "Sandbox":
        """Return a Sandbox as it is now. Raises SandboxNotFound."""
        return self._of(self._loop.call(self._client.get(name)))

    def list(self, *, labels: Mapping[str, str] | str | None = None) -> "Sandboxes":
        """Return the Sandboxes that have all these labels (a mapping, or a selector as kubectl takes it)."""
        return [self._of(sandbox) for sandbox in self._loop.call(self._client.list(labels=labels))]

    def watch(self, *, labels: Mapping[str, str] | str | None = None) -> Iterator[tuple[Change, "Sandbox"]]:
        """Yield every Sandbox there is as ADDED, then each change of them, for as long as it is iterated over."""
        for change, sandbox in _iterated(self._loop, self._client.watch(labels=labels)):
            yield change, self._of(sandbox)

    def delete(self, name: str) -> bool:
        """Delete a Sandbox of that name; return whether there was one. Its Pod goes at once."""
        return self._loop.call(self._client.delete(name))

    def _of(self, sandbox: AsyncSandbox) -> "Sandbox":
        return Sandbox(self, self._loop, sandbox)


class Sandbox:
    """One Sandbox. What it says of itself is as it was last seen: by `wait`, `refresh` or the call that returned it."""

    def __init__(self, client: Client, loop: BackgroundLoop, sandbox: AsyncSandbox) -> None:
        self._client = client  # which must not end before its Sandboxes
        self._loop = loop
        self._sandbox = sandbox

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.namespace}/{self.name} {self.phase}>"

    @property
    def name(self) -> str:
        """Its name, which its Pod has too."""
        return self._sandbox.name

    @property
    def namespace(self) -> str:
        """Its namespace."""
        return self._sandbox.namespace

    @property
    def uid(self) -> str:
        """Its UID: the name may come back as another Sandbox, the UID never."""
        return self._sandbox.uid

    @property
    def manifest(self) -> dict[str, Any]:
        """The whole object, as the API server gave it."""
        return self._sandbox.manifest

    @property
    def status(self) -> SandboxStatus:
        """Its status: conditions, times, and the placement decision with its numbers."""
        return self._sandbox.status

    @property
    def phase(self) -> Phase:
        """Where it is in its life."""
        return self._sandbox.phase

    @property
    def node(self) -> str | None:
        """The node that it is placed on, None while it has none."""
        return self._sandbox.node

    @property
    def pod_ip(self) -> str | None:
        """The address of its Pod, None while it has none."""
        return self._sandbox.pod_ip

    def refresh(self) -> Self:
        """Look again. Raises SandboxNotFound also where another Sandbox has the name by now."""
        self._loop.call(self._sandbox.refresh())
        return self

    def wait(
        self,
        until: Milestone = "ready",
        *,
        timeout: float | None = START_SECONDS,
        placed_within: float | None = None,
    ) -> Self:
        """Wait until it is placed, running, ready, or finished (Succeeded or Failed); return it.

        Raises SandboxFailed for one that has ended instead, also with exit code 0,
        SandboxNotPlaced or SandboxNotReady after `timeout` seconds, with the reason, SandboxNotPlaced also after
        `placed_within` seconds without a node, InvalidSandbox where its spec cannot become a Pod, and SandboxNotFound.
        """
        self._loop.call(self._sandbox.wait(until, timeout=timeout, placed_within=placed_within))
        return self

    def wait_deleted(self, *, timeout: float | None = START_SECONDS) -> None:
        """Wait until there is no such Sandbox any more. Raises TimeoutError."""
        self._loop.call(self._sandbox.wait_deleted(timeout=timeout))

    def delete(self) -> bool:
        """Delete it, and no other of its name; return whether it was still there. Its Pod goes at once."""
        return self._loop.call(self._sandbox.delete())

    def exec(
        self,
        command: Sequence[str],
        *,
        stdin: bytes | str | None = None,
        env: Mapping[str, str] | None = None,
        timeout: float | None = EXEC_SECONDS,
        check: bool = False,
        container: str | None = None,
        max_output_bytes: int = MAX_OUTPUT_BYTES,
    ) -> ExecResult:
        """Run a command in the Sandbox; return its exit code and output once it has ended.

        `stdin` is all of its input; without it there is none. A command that cannot be started has exit code 127 (not
        found) or 126, as in a shell. Whatever ends the wait (`timeout` in seconds, Ctrl-C, more output than
        `max_output_bytes`) also kills the command and its children, in images that have `env` and `sh`; ExecTimeout
        says whether. Raises CommandFailed with `check`, ExecTimeout, OutputTooLarge, ExecInterrupted,
        SandboxNotRunning, SandboxNotFound and Forbidden.
        """
        return self._loop.call(
            self._sandbox.exec(
                command,
                stdin=stdin,
                env=env,
                timeout=timeout,
                check=check,
                container=container,
                max_output_bytes=max_output_bytes,
            )
        )

    def process(
        self,
        command: Sequence[str],
        *,
        stdin: bool = False,
        env: Mapping[str, str] | None = None,
        timeout: float | None = None,
        container: str | None = None,
    ) -> AbstractContextManager["Process"]:
        """Give a command that runs for the length of a `with` block: read it in pieces, write to it.

        However long its output, a few hundred KiB of it are kept at once. Leaving the block kills the command as `exec`
        does, if it still runs.
        """
        manager = self._sandbox.process(command, stdin=stdin, env=env, timeout=timeout, container=container)
        return _entered(self._loop, manager, lambda process: Process(self._loop, process))

    @overload
    def logs(
        self,
        *,
        follow: Literal[False] = False,
        tail: int | None = None,
        timestamps: bool = False,
        container: str | None = None,
    ) -> str: ...

    @overload
    def logs(
        self, *, follow: Literal[True], tail: int | None = None, timestamps: bool = False, container: str | None = None
    ) -> Iterator[str]: ...

    def logs(
        self, *, follow: bool = False, tail: int | None = None, timestamps: bool = False, container: str | None = None
    ) -> str | Iterator[str]:
        """Return what its program has printed, or with `follow` an iterator over its lines until it ends.

        `tail` begins at the last so many lines. Raises SandboxNotRunning before the program has started.
        """
        if follow:
            lines = self._sandbox.logs(follow=True, tail=tail, timestamps=timestamps, container=container)
            return _iterated(self._loop, lines)

        async def read() -> str:
            return await self._sandbox.logs(tail=tail, timestamps=timestamps, container=container)

        return self._loop.call(read())


class Process:
    """A command that runs in a Sandbox: iterate over it for what it prints, in chunks, then see `exit_code`.

    The output is read as fast as you iterate; a command that prints more waits.
    """

    def __init__(self, loop: BackgroundLoop, process: AsyncProcess) -> None:
        self._loop = loop
        self._process = process

    @property
    def exit_code(self) -> int | None:
        """How it ended, None while it has not."""
        return self._process.exit_code

    def __iter__(self) -> Iterator[Chunk]:
        return _iterated(self._loop, self._process)

    def wait(self) -> int:
        """Return the exit code, once the command has ended; what it prints until then is dropped."""
        return self._loop.call(self._process.wait())

    def write(self, data: bytes | str) -> None:
        """Send input; returns once it is on its way. The command must have been started with `stdin=True`."""
        self._loop.call(self._process.write(data))

    def close_stdin(self) -> None:
        """Let the command see the end of its input."""
        self._loop.call(self._process.close_stdin())


Sandboxes = list[Sandbox]  # inside Client, `list` is a method


@contextmanager
def _entered(loop: BackgroundLoop, manager: AbstractAsyncContextManager[S], of: Callable[[S], T]) -> Iterator[T]:
    """Enter an asynchronous context for the length of a `with` block."""
    entered: list[S] = []

    async def enter() -> None:
        entered.append(await manager.__aenter__())

    try:
        loop.call(enter())
        yield of(entered[0])
    except BaseException as error:
        # Ctrl-C may come between the end of the call and the block: then it has been entered all the same.
        if not entered or not loop.call(manager.__aexit__(type(error), error, error.__traceback__)):
            raise
    else:
        loop.call(manager.__aexit__(None, None, None))


def _iterated(loop: BackgroundLoop, source: AsyncIterator[T]) -> Iterator[T]:
    """Yield what an asynchronous iterator does, one at a time; one that is a generator is closed at the end."""

    async def following() -> T:
        return await source.__anext__()

    try:
        while True:
            try:
                item = loop.call(following())
            except StopAsyncIteration:
                return
            yield item
    finally:
        if isinstance(source, AsyncGenerator):
            loop.call(source.aclose())
