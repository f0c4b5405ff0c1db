"""Opens exec connections to one container, runs the client's short scripts in it, and finds out why it has ended."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import TypeVar

from sandberth.client import channels, endings
from sandberth.client.commands import wrapper
from sandberth.client.commands.process import AsyncProcess
from sandberth.client.commands.shells import NoAnswer, Place, Shell
from sandberth.client.errors import (
    ExecError,
    ExecInterrupted,
    Forbidden,
    SandboxEnded,
    SandboxNotFound,
    SandboxNotRunning,
)
from sandberth.client.locating import Locator, Pod
from sandberth.client.sockets import NodeError, Sockets
from sandberth.core.errors import SandberthError
from sandberth.kube.api.errors import NO_NODE_ADDRESS, ApiError, NoWebsockets, Unreachable
from sandberth.kube.api.retries import client_pause
from sandberth.kube.api.websocket import PingingWebSocket

T = TypeVar("T")

SCRIPT_SECONDS = 30.0
_STATUS_SECONDS = 10.0  # How long to wait for the Pod's or the Sandbox's status to show that a container has ended.
# Once a Pod's status shows that a container has ended, wait this long for the Sandbox's more detailed status.
_SANDBOX_STATUS_SECONDS = 2.0
_POLL_SECONDS = 0.25
_MAX_SCRIPT_OUTPUT_BYTES = 10_000


class NoShell(ExecError):  # noqa: N818
    """The wrapper did not start, because the image lacks the shell that was tried."""


@dataclass(frozen=True, slots=True)
class Container:
    """A container in the Pod of a Sandbox. `shell` is None if its image has none."""

    sockets: Sockets
    locator: Locator
    pod: Pod
    name: str
    shell: str | None
    # An API server that is starting refuses everybody for a moment. That is worth waiting for once a command runs.
    retries_refusals: bool = False

    @property
    def place(self) -> Place:
        return Place(self.locator.last_read().uid, self.pod.identity, self.name)

    async def open_shell(self, wrapped: wrapper.Wrapper, seconds: float) -> Shell:
        """Return a new shell that is ready for the command. Raises NoShell."""
        program = self.shell or wrapper.SHELLS[0]
        query = self._query(wrapped.shell_command(program), stdin=True)

        async def open_once() -> Shell:
            async with AsyncExitStack() as connection:
                socket = await self.sockets.open_confirmed(connection, self.pod, "exec", query)
                shell = Shell(self.place, program, socket, connection)
                try:
                    await shell.prepare(wrapped)
                except NoAnswer as error:
                    if channels.is_missing(program, str(error)):
                        raise NoShell(str(error)) from None
                    raise
                shell.connection = connection.pop_all()
                return shell

        return await self._reach(open_once, seconds, is_repeatable=True)

    async def exec(self, stack: AsyncExitStack, words: Sequence[str], *, stdin: bool, tty: bool) -> PingingWebSocket:
        """Start a program with the request itself, and return its websocket, which closes with `stack`."""
        start = partial(self.sockets.open, stack, self.pod, "exec", self._query(words, stdin=stdin, tty=tty))
        return await self._reach(start, self.sockets.requests.timeout_seconds, is_repeatable=False)

    def _query(self, words: Sequence[str], *, stdin: bool = False, tty: bool = False) -> list[tuple[str, str]]:
        return channels.query_of(self.pod.command(words, self.name), self.name, stdin=stdin, tty=tty)

    async def _reach(self, attempt: Callable[[], Awaitable[T]], seconds: float, *, is_repeatable: bool) -> T:
        """Try for `seconds` to get through to the container, unless a status shows that it has ended.

        An attempt that is not repeatable is tried again only if it cannot have arrived.
        """
        failure: SandberthError | None = None
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                for failures in count(1):
                    try:
                        return await attempt()
                    except SandberthError as error:
                        failure = error
                    if not self._may_pass(failure, is_repeatable=is_repeatable):
                        break
                    if ending := await self._find_ending(wait=False):
                        raise self._not_running(ending, _text_of(failure)) from failure
                    await asyncio.sleep(client_pause(failure, failures))
        raise await self._error_for(failure, seconds)

    def _may_pass(self, error: SandberthError, *, is_repeatable: bool) -> bool:
        """Return whether an attempt that has failed this way is worth repeating."""
        if isinstance(error, NodeError):
            return True
        if not is_repeatable or isinstance(error, NoWebsockets):
            return False
        if isinstance(error, ApiError):
            return self.retries_refusals or not error.is_definite_refusal
        return isinstance(error, Unreachable | NoAnswer | ExecInterrupted)

    async def _error_for(self, failure: SandberthError | None, seconds: float) -> SandberthError:
        """Return the error for the caller, from that of the last attempt. There is none if the first took too long."""
        if isinstance(failure, NodeError) or "container not found" in str(failure):
            return self._not_running(None, _text_of(failure))
        if isinstance(failure, SandboxNotRunning) and failure.message != NO_NODE_ADDRESS:
            return await self.not_running(failure.message)
        if failure is None or isinstance(failure, NoAnswer | ExecInterrupted):
            cause = f": {failure}" if failure else ""
            return ExecInterrupted(f"the container did not answer within {seconds:g} s{cause}")
        return failure

    async def run_script(self, script: str, seconds: float = SCRIPT_SECONDS) -> bytes:
        """Return what a script of wrapper.py prints, or nothing if it cannot be run. It bypasses the command queue."""
        words = (self.shell or wrapper.SHELLS[0], "-c", script)

        async def run_once() -> bytes:
            output = b""
            async with AsyncExitStack() as stack:
                # The Pod was found when the command started, which may be hours ago.
                await self.locator.confirm(self.pod)
                socket = await self.sockets.open(stack, self.pod, "exec", self._query(words))
                async for chunk in AsyncProcess(socket, words):
                    if chunk.stream == "stdout" or self.shell is None:
                        output = (output + chunk.data)[:_MAX_SCRIPT_OUTPUT_BYTES]
            return output

        try:
            return await self._reach(run_once, seconds, is_repeatable=True)
        except SandberthError:
            return b""

    async def is_running(self) -> bool:
        output = await self.run_script(wrapper.probing())
        # A "shell not found" error also proves that the container runs, because the runtime looks for the shell only in
        # a running container.
        return output == wrapper.DONE or channels.is_missing(wrapper.SHELLS[0], output.decode("utf-8", "replace"))

    async def ending(self, program: str, *, wait: bool) -> SandboxEnded | None:
        """Return the error for a program that ended with this container, or None if no status shows such an end.

        With `wait`, allow for statuses that are some seconds late.
        """
        found = await self._find_ending(wait=wait)
        if found is None:
            return None
        text = f"ended while {program} was running: {found.text}"
        return SandboxEnded(self.sockets.namespace, self.sockets.name, text, reason=found.reason, message=found.text)

    async def not_running(self, message: str) -> SandboxNotRunning:
        """Return the error for a command that found this container not running. `message` is what the node said."""
        return self._not_running(await self._find_ending(wait=True), message)

    def _not_running(self, found: endings.Ending | None, message: str) -> SandboxNotRunning:
        cause = f": {found.text}" if found else f", or its node does not respond: {message}"
        return SandboxNotRunning(
            self.sockets.namespace,
            self.sockets.name,
            f"has no running container{cause}",
            reason=found.reason if found else "",
            message=message,
        )

    async def _find_ending(self, *, wait: bool) -> endings.Ending | None:
        loop_time = asyncio.get_running_loop().time
        found = None
        # If the API server is unreachable, give up on finding out why the container ended.
        with suppress(SandberthError, TimeoutError):
            async with asyncio.timeout(_STATUS_SECONDS) as limit:
                while True:
                    try:
                        sandbox = await self.locator.read_sandbox()
                    except SandboxNotFound:
                        return endings.of_deleted_sandbox(self.locator.last_read())
                    if ending := endings.of_sandbox(sandbox):
                        return ending
                    if found is None and (found := await self._ending_of_pod()):
                        limit.reschedule(loop_time() + _SANDBOX_STATUS_SECONDS)
                    if found is None and not wait:
                        break
                    await asyncio.sleep(_POLL_SECONDS)
        return found

    async def _ending_of_pod(self) -> endings.Ending | None:
        try:
            return endings.of_pod(await self.locator.body_of(self.pod), self.name)
        except Forbidden:
            return None


def _text_of(failure: SandberthError | None) -> str:
    return failure.message if isinstance(failure, SandboxNotRunning) else str(failure)
