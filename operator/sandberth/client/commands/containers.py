"""Opens exec connections to one container, runs the client's short scripts in it, and finds out why it has ended."""

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass

from sandberth.client import channels, endings
from sandberth.client.commands import wrapper
from sandberth.client.commands.process import AsyncProcess
from sandberth.client.errors import Forbidden, SandboxEnded, SandboxNotFound, SandboxNotRunning
from sandberth.client.locating import Locator, Pod
from sandberth.client.sockets import Sockets
from sandberth.core.errors import SandberthError
from sandberth.kube.api.errors import NO_NODE_ADDRESS
from sandberth.kube.api.websocket import PingingWebSocket

_SCRIPT_SECONDS = 30.0
_STATUS_SECONDS = 10.0  # How long to wait for the Pod's or the Sandbox's status to show that a container has ended.
# Once a Pod's status shows that a container has ended, wait this long for the Sandbox's more detailed status.
_SANDBOX_STATUS_SECONDS = 2.0
_POLL_SECONDS = 0.25
_MAX_SCRIPT_OUTPUT_BYTES = 10_000


@dataclass(frozen=True, slots=True)
class Container:
    """A container in the Pod of a Sandbox. `shell` is None if its image has none."""

    sockets: Sockets
    locator: Locator
    pod: Pod
    name: str
    shell: str | None

    async def exec(
        self, stack: AsyncExitStack, words: Sequence[str], *, stdin: bool, tty: bool = False, is_idle: bool = False
    ) -> PingingWebSocket:
        """Start a program, and return its websocket, which closes with `stack`.

        `is_idle` says that the program does nothing until it gets input, so its Pod can be confirmed first.
        """
        open_socket = self.sockets.open_confirmed if is_idle else self.sockets.open
        try:
            return await open_socket(stack, self.pod, "exec", self._query(words, stdin=stdin, tty=tty))
        except SandboxNotRunning as error:
            if error.message == NO_NODE_ADDRESS:
                raise
            raise await self.not_running(error.message) from error

    def _query(self, words: Sequence[str], *, stdin: bool = False, tty: bool = False) -> list[tuple[str, str]]:
        return channels.query_of(self.pod.command(words, self.name), self.name, stdin=stdin, tty=tty)

    async def run_script(self, text: str) -> bool:
        """Run a script of wrapper.py and return whether it succeeded. It does not wait in the queue of commands."""
        return await self._output_of(text) == wrapper.DONE

    async def is_running(self) -> bool:
        output = await self._output_of(wrapper.probing())
        # A "shell not found" error also proves that the container runs, because the runtime looks for the shell only in
        # a running container.
        return output == wrapper.DONE or channels.is_missing(wrapper.SHELLS[0], output.decode("utf-8", "replace"))

    async def _output_of(self, script: str) -> bytes:
        words, output = (self.shell or wrapper.SHELLS[0], "-c", script), b""
        with suppress(SandberthError, TimeoutError):
            async with asyncio.timeout(_SCRIPT_SECONDS), AsyncExitStack() as stack:
                # The Pod was found when the command started, which may be hours ago.
                await self.locator.confirm(self.pod)
                socket = await self.sockets.open(stack, self.pod, "exec", self._query(words))
                async for chunk in AsyncProcess(socket, words, seconds=None):
                    if chunk.stream == "stdout" or self.shell is None:
                        output = (output + chunk.data)[:_MAX_SCRIPT_OUTPUT_BYTES]
        return output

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
        found = await self._find_ending(wait=True)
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
