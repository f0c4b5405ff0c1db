"""The two kinds of running commands: in the wrapper, and without it in an image that has no shell.

Both report an exit code only if it is the command's own, and otherwise raise an error that names the cause.
"""

import asyncio
from contextlib import suppress
from typing import NoReturn

from sandberth.client import channels
from sandberth.client.commands import wrapper
from sandberth.client.commands.arguments import Command
from sandberth.client.commands.containers import Container
from sandberth.client.commands.process import AsyncProcess, Chunk, Stream
from sandberth.client.commands.shells import Shell
from sandberth.client.commands.wrapper import StreamReader, Wrapper
from sandberth.client.errors import ExecError, ExecInterrupted, ExecTimeout
from sandberth.kube.api.websocket import PingingWebSocket

# The exit codes for SIGKILL and SIGTERM. They may mean that the whole container has ended, not only the command.
_SIGNAL_EXIT_CODES = frozenset({137, 143})
_LATE_START_SECONDS = 5.0
_LATE_OUTPUT_SECONDS = 10.0


class NoShell(ExecError):  # noqa: N818
    """The wrapper did not start, because the image lacks the shell that was tried."""


class SupervisedProcess(AsyncProcess):
    """A command whose end is checked against the state of its container. By itself, it runs without a shell."""

    def __init__(self, socket: PingingWebSocket, command: Command, container: Container) -> None:
        super().__init__(socket, command.shown, seconds=command.timeout_seconds)
        self._container = container
        self.takes_input = command.stdin

    async def kill(self, *, with_grace: bool = False) -> bool:  # noqa: ARG002
        """Kill the command and all that it started. Return whether that is confirmed."""
        return False

    async def _finish(self, exit_code: int) -> None:
        if exit_code in _SIGNAL_EXIT_CODES and not await self._container.is_running():
            await self._interrupt(f"{self.command[0]} was killed, and its container does not respond")
        await super()._finish(exit_code)

    async def _interrupt(self, symptom: str) -> NoReturn:
        killed = await self.kill()
        # If the command could be killed, its container is still running, so do not wait for the container's status to
        # show an exit.
        ended = await self._container.ending(self.command[0], wait=not killed)
        fate = "it was killed" if killed else "it may still be running in the Sandbox"
        self._fail(ended or ExecInterrupted(f"{symptom}; {fate}"))

    async def _time_out(self) -> NoReturn:
        killed = await self.kill(with_grace=True)
        ended = None if killed else await self._container.ending(self.command[0], wait=False)
        self._fail(ended or ExecTimeout(self.command, self._seconds or 0.0, killed=killed))


class WrappedProcess(SupervisedProcess):
    def __init__(self, shell: Shell, wrapped: Wrapper, container: Container) -> None:
        super().__init__(shell.socket, wrapped.command, container)
        self.takes_input = wrapped.streams_input
        self._wrapper = wrapped
        self._shell = shell
        streams: tuple[Stream, ...] = ("stdout",) if wrapped.command.tty else ("stdout", "stderr")
        self._readers = {stream: StreamReader(wrapped.token) for stream in streams}
        self._killing: asyncio.Task[bool] | None = None

    async def start(self, script: bytes, seconds: float) -> None:
        """Send the wrapper's script, and wait `seconds` for the command to start. Its timeout counts from then.

        Raises NoShell, CwdUnavailable and UserUnavailable.
        """
        try:
            async with asyncio.timeout(seconds):
                # Ignore a failed send, because the next read from the websocket tells why the connection was closed.
                with suppress(ExecInterrupted):
                    for message in channels.input_messages(script):
                        await super()._send(message)
            await self._read_until_start(seconds)
        except TimeoutError:
            await self._interrupt(f"the node did not start {self.command[0]} within {seconds:g} s")
        self._socket.confirm_sent()
        self._shell.pid = self._pid
        if self._seconds is not None:
            self._deadline = asyncio.get_running_loop().time() + self._seconds

    @property
    def has_left_shell_idle(self) -> bool:
        """Whether the command has ended by itself, and its shell can run another."""
        return self.exit_code is not None and self._killing is None and self._readers["stdout"].takes_next

    async def abandon(self) -> None:
        """Kill the command unless it has ended."""
        if self._is_over:
            return
        # Wait for the command to start before killing it, because the kill script finds only existing processes.
        with suppress(TimeoutError, ExecError):
            await self._read_until_start(_LATE_START_SECONDS)
        if not self._is_over:
            await self.kill()

    async def kill(self, *, with_grace: bool = False) -> bool:
        """Kill the command and all that it started, once. Return whether that is confirmed."""
        pid = self._pid or self._shell.pid
        if self._killing is None:
            script = self._wrapper.killing(pid, with_grace=with_grace)
            self._killing = asyncio.create_task(self._container.run_script(script))
        return await asyncio.shield(self._killing) and pid is not None

    @property
    def _pid(self) -> int | None:
        """The wrapper's process ID, or None if the command has not started."""
        return next((reader.pid for reader in self._readers.values() if reader.pid is not None), None)

    async def _read_until_start(self, seconds: float) -> None:
        while self._pid is None:
            await self._handle(await self._socket.receive(seconds))

    async def _send(self, message: bytes) -> None:
        if self._is_over:
            raise self._error or ExecInterrupted(f"{self.command[0]} has ended and takes no more input")
        if self.takes_input or self._wrapper.command.tty:
            await super()._send(message)

    async def _handle_output(self, chunk: Chunk) -> None:
        reader = self._readers[chunk.stream]
        had_exited = reader.has_exited
        if data := reader.feed(chunk.data):
            self._unread.append(Chunk(chunk.stream, data))
        if reader.has_exited and not had_exited and self._deadline is not None:
            self._deadline += _LATE_OUTPUT_SECONDS  # The command itself has met its timeout.
        await self._finish_if_reported()

    async def _finish_if_reported(self) -> None:
        """If all streams have their end report, take the exit code, and let a shell that is used up exit."""
        stdout = self._readers["stdout"]
        if stdout.exit_code is None or any(reader.exit_code is None for reader in self._readers.values()):
            return
        if self.can_close_stdin and not stdout.takes_next:
            with suppress(ExecInterrupted):
                await super()._send(channels.end_of_input())
        if stdout.holder:
            await self._container.run_script(wrapper.releasing(stdout.holder))
        if self._pid is None:
            self._fail(wrapper.refusal(stdout.exit_code, f"{self.command[0]} did not start: {self._messages()}"))
        await self._finish(stdout.exit_code)

    async def _handle_status(self, content: bytes) -> None:
        """Explain why Kubernetes has ended the stream before the wrapper's end report."""
        # wrapper.sh may already have reported the command's exit code, during a read that the caller cancelled.
        await self._finish_if_reported()
        if self._is_over:
            return
        try:
            exit_code = channels.exit_code_of(content)
            said = f"the shell around it ended with exit code {exit_code}, perhaps because it was killed"
            if exit_code == 0:
                said = "the connection to its node broke, as it does when a kubelet restarts"
        except ExecError as error:
            said = str(error)
        if self._pid is None:
            said = f"{said} {self._messages()}".strip()
            if channels.is_missing(self._shell.program, said):
                self._fail(NoShell(said))
            if "container not found" in said:
                self._is_over = True
                raise await self._container.not_running(said)
        await self._interrupt(f"{self.command[0]} returned no exit code: {said}")

    def _messages(self) -> str:
        """Return what the shell or the container runtime printed before the command started."""
        return b"".join(reader.before_start for reader in self._readers.values()).decode("utf-8", "replace").strip()
