"""A command that keeps running after a lost connection, because the wrapper stores its output (`store.sh`).

The files hold the same bytes as the connection would have carried. So a new shell, the follower, sends the bytes that
the client lacks, and the client keeps reading as if nothing had happened. A follower can be lost and replaced too.
"""

from collections import Counter
from dataclasses import replace

from sandberth.client import channels
from sandberth.client.commands import wrapper
from sandberth.client.commands.arguments import Command
from sandberth.client.commands.containers import Container
from sandberth.client.commands.process import Chunk, Stream
from sandberth.client.commands.reports import End
from sandberth.client.commands.shells import Shell
from sandberth.client.commands.supervising import WrappedProcess
from sandberth.client.commands.wrapper import Wrapper
from sandberth.client.errors import ExecError, ExecInterrupted
from sandberth.core.errors import SandberthError

RECONNECT_SECONDS = 120.0
_LAST_KILL_SECONDS = 10.0  # How long to try to kill a command after reconnecting has failed.
_MAX_FAILED_FOLLOWERS = 2  # One failure proves nothing, because Kubernetes can drop a follower's last output.


class Withdrawn(ExecInterrupted):
    """The connection was lost before the command started, and it never will. So it may be sent again."""


class ResumableProcess(WrappedProcess):
    def __init__(self, shell: Shell, wrapped: Wrapper, container: Container) -> None:
        super().__init__(shell, wrapped, replace(container, should_retry_rejections=True))
        self._timeout_kill_seconds = RECONNECT_SECONDS
        self._received_bytes: Counter[Stream] = Counter()
        self._follower: Shell | None = None
        self._first_symptom = ""  # Describes the first lost connection, and is empty until then.
        self._failed_followers = 0  # Counted since the last output.

    async def start(self) -> None:
        """Start the command as `WrappedProcess` does. Also raises Withdrawn."""
        await super().start()
        # A follower carries only output, so the remaining input could never be sent.
        if self._has_lost_connection and not self._has_sent_all_input and not self._is_over:
            await self._interrupt(self._first_symptom)

    @property
    def has_left_shell_idle(self) -> bool:
        return not self._has_lost_connection and super().has_left_shell_idle

    @property
    def _has_lost_connection(self) -> bool:
        return bool(self._first_symptom)

    async def abandon(self) -> None:
        try:
            await super().abandon()
        finally:
            if self._follower is not None:
                await self._follower.connection.aclose()

    async def _handle_output(self, chunk: Chunk) -> None:
        self._received_bytes[chunk.stream] += len(chunk.data)
        self._failed_followers = 0
        await super()._handle_output(chunk)

    async def _handle_status(self, content: bytes) -> None:
        if self._follower is not None:
            await self._handle_follower_status(content)
        await super()._handle_status(content)

    async def _handle_follower_status(self, content: bytes) -> None:
        """Count a follower's failure, or raise Withdrawn if it has found that the command never started."""
        try:
            exit_code = channels.exit_code_of(content)
        except ExecError:
            return  # Kubernetes has ended the stream, which is not the follower's failure.
        if exit_code == 0:
            return  # A follower never exits with 0, but a restarting kubelet reports that.
        if exit_code == wrapper.WITHDRAWN:
            await self._remove_stored_output()
            # `killed` tells the caller that the command is certainly not running.
            self._fail(Withdrawn.with_fate(self._first_symptom, killed=True))
        self._failed_followers += 1

    async def _handle_break(self, symptom: str) -> None:
        await self._raise_if_timed_out()
        self._first_symptom = self._first_symptom or symptom
        # A follower cannot carry input, so a started command that needs more is lost. If it is unknown whether the
        # command has started, a follower finds out: `start` then either raises Withdrawn or gives up.
        is_known_to_have_started = self._start_report is not None
        if is_known_to_have_started and not self._has_sent_all_input:
            await self._interrupt(self._first_symptom)
        if self._failed_followers >= _MAX_FAILED_FOLLOWERS:
            await self._interrupt(f"{self._first_symptom}, and no result was stored")
        try:
            await self._follow()
        except SandberthError as error:
            self._kill_seconds = _LAST_KILL_SECONDS
            await self._interrupt(f"{self._first_symptom}, and the client could not get back to it ({error})")

    async def _follow(self) -> None:
        lost_shell = self._follower or self._shell
        await lost_shell.connection.aclose()
        # Opening a shell needs a command to prepare for, but this one is never run.
        placeholder = Wrapper(Command(("true",), self._container.name))
        self._follower = await self._container.open_shell(placeholder, RECONNECT_SECONDS)
        self._socket = self._follower.socket
        script = wrapper.follow_script(
            self._preparation, self._received_bytes["stdout"], self._received_bytes["stderr"]
        )
        await self._follower.send(script)
        self._socket.confirm_sent()

    async def _release(self, end: End) -> None:
        if self._follower is None:
            await super()._release(end)
        else:
            await self._remove_stored_output()

    async def _remove_stored_output(self) -> None:
        await self._container.run_script(wrapper.release_script(self._preparation))
