"""The two kinds of running commands: in the wrapper, and without it in an image that has no shell.

Both report an exit code only if it is the command's own, and otherwise raise an error that names the cause.
"""

import asyncio
from contextlib import suppress
from typing import NoReturn

import aiohttp

from sandberth.client import channels
from sandberth.client.commands import frames, wrapper
from sandberth.client.commands.arguments import Command, bytes_of
from sandberth.client.commands.containers import SCRIPT_SECONDS, Container, NoShell
from sandberth.client.commands.process import AsyncProcess, Chunk, Stream
from sandberth.client.commands.reports import End, Start, StreamReader
from sandberth.client.commands.shells import Shell
from sandberth.client.commands.timeouts import Timer
from sandberth.client.commands.wrapper import Preparation, Wrapper
from sandberth.client.errors import ExecError, ExecInterrupted, ExecTimeout, SandboxEnded
from sandberth.client.tasks import cancel
from sandberth.kube.api.websocket import PingingWebSocket

# The exit codes for SIGKILL and SIGTERM. They may mean that the whole container has ended, not only the command.
_SIGNAL_EXIT_CODES = frozenset({137, 143})
_LATE_START_SECONDS = 5.0
_RELEASE_SECONDS = 2.0
_SLOW_WRITE_SECONDS = 1.0
_MAX_CHUNKS_READ_AHEAD = 8


class SupervisedProcess(AsyncProcess):
    """A command whose end is checked against the state of its container. This base class needs no shell."""

    def __init__(self, socket: PingingWebSocket, command: Command, container: Container) -> None:
        super().__init__(socket, command.display_words)
        self._container = container
        self._timer = Timer(command.timeout_seconds, self._expire)
        self.takes_input = command.stdin

    async def start(self) -> None:
        self._timer.start()

    async def abandon(self) -> None:
        await self._timer.stop()

    async def kill(self) -> bool:
        """Kill the command and all that it started. Return whether that is confirmed."""
        return False

    async def _expire(self) -> ExecError | None:
        """End a command whose time is up, and return the error for its caller. Return None if it has ended already."""
        return await self._timeout_error(killed=False)

    async def _timeout_error(self, *, killed: bool) -> ExecTimeout | SandboxEnded:
        if not killed:
            ended = await self._container.ended_error(self.command[0], wait=False)
            if ended is not None:
                return ended
        return ExecTimeout(self.command, self._timer.seconds or 0.0, killed=killed)

    async def _read(self) -> None:
        async with self._timer.limit(self._fail):
            await super()._read()

    async def _send(self, message: bytes) -> None:
        async with self._timer.limit(self._fail):
            await super()._send(message)

    async def _handle_break(self, symptom: str) -> None:
        await self._raise_if_timed_out()
        await self._interrupt(symptom)

    async def _raise_if_timed_out(self) -> None:
        if error := await self._timer.error():
            self._fail(error)

    async def _finish(self, exit_code: int) -> None:
        if exit_code in _SIGNAL_EXIT_CODES and not await self._container.is_running():
            await self._interrupt(f"{self.command[0]} was killed, and its container does not respond")
        await self._timer.stop()
        await super()._finish(exit_code)

    async def _interrupt(self, symptom: str) -> NoReturn:
        await self._timer.stop()
        killed = await self.kill()
        # If the command could be killed, its container is still running, so do not wait for the container's status to
        # show an exit.
        ended = await self._container.ended_error(self.command[0], wait=not killed)
        self._fail(ended or ExecInterrupted.with_fate(symptom, killed=killed))


class WrappedProcess(SupervisedProcess):
    def __init__(self, shell: Shell, wrapped: Wrapper, container: Container) -> None:
        super().__init__(shell.socket, wrapped.command, container)
        self.takes_input = wrapped.streams_input
        self._wrapper = wrapped
        self._shell = shell
        self._sends_frames = wrapped.streams_input and shell.preparation.reads_frames
        self._has_sent_all_input = not wrapped.streams_input
        streams: tuple[Stream, ...] = ("stdout",) if wrapped.command.tty else ("stdout", "stderr")
        self._readers = {stream: StreamReader(wrapped.token) for stream in streams}
        self._kill_task: asyncio.Task[bytes] | None = None
        # How long the kill script may take to get through. `ResumableProcess` changes both limits.
        self._kill_seconds = SCRIPT_SECONDS  # For `kill`.
        self._timeout_kill_seconds = SCRIPT_SECONDS  # For a command that has timed out.

    async def start(self) -> None:
        """Send the command, and wait until it has started. Its timeout counts from then.

        Raises NoShell, CwdUnavailable and UserUnavailable.
        """
        seconds = self._container.sockets.requests.timeout_seconds
        try:
            if not self._wrapper.command.tty:
                async with asyncio.timeout(seconds):
                    await self._shell.send(self._wrapper.command_script(self._shell.preparation))
            await self._read_until_start(seconds)
        except TimeoutError:
            await self._handle_break(f"the node did not start {self.command[0]} within {seconds:g} s")
            # Only a `ResumableProcess` gets here, after it has reconnected. Otherwise `_handle_break` raises.
            await self._read_until(lambda: self._start_report is not None)
        self._socket.confirm_sent()
        self._socket.has_pulse = self._sends_frames
        if not self._is_over:
            await super().start()

    @property
    def has_left_shell_idle(self) -> bool:
        """Whether the command has ended by itself, and its shell can run another."""
        if self._kill_task is not None or self._timer.has_expired:
            return False  # The kill script may still hit the shell.
        end = self._end_report
        return self.exit_code is not None and end is not None and end.is_shell_reusable

    async def abandon(self) -> None:
        """Kill the command unless it has ended."""
        await super().abandon()
        if self._is_over or self._timer.has_killed:
            return
        # Without the wrapper's process ID, the kill script finds the command only once it has started.
        if not self._preparation.has_pid:
            with suppress(TimeoutError, ExecError):
                await self._read_until_start(_LATE_START_SECONDS)
        if not self._is_over:
            await self.kill()

    async def kill(self) -> bool:
        """Kill the command and all that it started, once. Return whether that is confirmed."""
        if self._kill_task is None:
            script = self._wrapper.kill_script(self._preparation, self._wrapper.command.kill)
            self._kill_task = asyncio.create_task(self._container.run_script(script, self._kill_seconds))
        answer = await asyncio.shield(self._kill_task)
        # Without the wrapper's process ID, the script may have missed a command that was just starting.
        return answer == wrapper.DONE and self._preparation.has_pid

    async def write(self, data: bytes | str) -> None:
        if not self._sends_frames:
            await super().write(data)
            return
        content = bytes_of("data", data)
        reading = asyncio.create_task(self._read_during_a_slow_write())
        try:
            for frame in frames.of_input(self._wrapper.frame_key, content):
                await self._send(frame)
                await asyncio.sleep(0)  # Yield to the event loop, so that it can notice a lost connection.
        finally:
            await cancel(reading)

    @property
    def can_close_stdin(self) -> bool:
        return self._sends_frames or super().can_close_stdin

    async def close_stdin(self) -> None:
        if self._sends_frames:
            await self._send(frames.end(self._wrapper.frame_key))
        else:
            await super().close_stdin()
        self._has_sent_all_input = True

    async def _read_during_a_slow_write(self) -> None:
        """Read ahead, because only a read detects that the connection has gone silent."""
        await asyncio.sleep(_SLOW_WRITE_SECONDS)
        await self._read_until(lambda: len(self._unread) >= _MAX_CHUNKS_READ_AHEAD)

    @property
    def _start_report(self) -> Start | None:
        """The start report, once it has arrived on any stream."""
        for reader in self._readers.values():
            if reader.start is not None:
                return reader.start
        return None

    @property
    def _end_report(self) -> End | None:
        """The end report, once it has arrived on all streams."""
        ends = [reader.end for reader in self._readers.values()]
        return None if None in ends else ends[0]

    @property
    def _preparation(self) -> Preparation:
        """The shell's preparation. With a terminal, the wrapper's process ID comes only from the start report."""
        if self._start_report is None:
            return self._shell.preparation
        return self._shell.preparation._replace(pid=self._start_report.wrapper_pid)

    async def _read_until_start(self, seconds: float) -> None:
        while self._start_report is None:
            message = await self._socket.receive(seconds)
            await self._handle(message)

    async def _expire(self) -> ExecError | None:
        if self._end_report is not None or self._start_report is None:
            return None
        script = self._wrapper.kill_script(
            self._preparation, self._wrapper.command.kill, is_timeout=True, command_pid=self._start_report.pid
        )
        answer = await self._container.run_script(script, self._timeout_kill_seconds)
        if answer == wrapper.HAS_ENDED:
            return None
        return await self._timeout_error(killed=answer == wrapper.DONE)

    async def _send(self, message: bytes) -> None:
        if self._is_over or self._end_report is not None:
            raise self._error or ExecInterrupted(f"{self.command[0]} has ended and takes no more input")
        # Drop input for a command that takes none, because the shell would run it as a script.
        if self.takes_input or self._wrapper.command.tty:
            await super()._send(message)

    async def _read(self) -> None:
        if self._end_report is None:
            await super()._read()
        else:  # The read that got the end report was cancelled.
            await self._finish_as_reported(self._end_report)

    async def _handle_output(self, chunk: Chunk) -> None:
        if data := self._readers[chunk.stream].feed(chunk.data):
            self._unread.append(Chunk(chunk.stream, data))
        if self._end_report is not None:
            await self._finish_as_reported(self._end_report)

    async def _finish_as_reported(self, end: End) -> None:
        if self._has_overrun_timeout(end):
            await self._raise_if_timed_out()
            # The timer found the command already ended, so it has no error and has not killed what the command left.
            killed = await self.kill()
            self._fail(await self._timeout_error(killed=killed))
        await self._release(end)
        if self._start_report is None:
            message = f"{self.command[0]} did not start: {self._output_before_start()}"
            self._fail(wrapper.start_error(end.exit_code, message))
        self.out_of_memory = end.out_of_memory
        await self._finish(end.exit_code)

    def _has_overrun_timeout(self, end: End) -> bool:
        start = self._start_report
        return start is not None and self._timer.was_exceeded_by(end.uptime_seconds - start.uptime_seconds)

    async def _release(self, end: End) -> None:
        """Tell the wrapper that its reports have arrived, so that it can clean up."""
        with suppress(aiohttp.ClientError, OSError, TimeoutError):
            async with asyncio.timeout(_RELEASE_SECONDS):
                if self._sends_frames or self._preparation.stores_output:
                    await self._socket.send_bytes(frames.done(self._wrapper.frame_key))
                if not end.is_shell_reusable and self._socket.protocol == channels.V5:
                    await self._socket.send_bytes(channels.end_of_input())
        self._socket.has_pulse = False

    async def _handle_status(self, content: bytes) -> None:
        """Explain why Kubernetes has ended the stream before the wrapper's end report."""
        cause = channels.describe_shell_exit(content)
        if self._start_report is None:
            cause = f"{cause} {self._output_before_start()}".strip()
        if not self._preparation.has_pid:  # With a terminal, no earlier request has tried the shell or the container.
            if channels.cannot_start_program(self._shell.program, cause):
                self._fail(NoShell(cause))
            if "container not found" in cause:
                # `_fail` takes only an ExecError. Mark the end here, so that `abandon` does not try to kill.
                self._is_over = True
                raise await self._container.not_running_error(cause)
        await self._handle_break(f"{self.command[0]} returned no exit code: {cause}")

    def _output_before_start(self) -> str:
        """Return what the shell or the container runtime printed before the command started."""
        output = b"".join(reader.before_start for reader in self._readers.values())
        return output.decode("utf-8", "replace").strip()
