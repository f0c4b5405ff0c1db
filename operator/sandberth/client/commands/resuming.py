"""A command that goes on after a lost connection, because the wrapper stores its output (`store.sh`).

The files hold the same bytes as the connection would have carried. So a new shell, the follower, sends them from where
the client has got to, and the client reads on as if nothing had happened. A follower can be lost and replaced too.
"""

from collections import Counter
from contextlib import suppress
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

RETURN_SECONDS = 120.0
_LAST_TRY_SECONDS = 10.0
_MAX_FRUITLESS_FOLLOWERS = 2  # Kubernetes can drop the last output of one.


class Withdrawn(ExecInterrupted):
    """The connection was lost before the command started, and it never will. So it may be sent again."""


class ResumableProcess(WrappedProcess):
    def __init__(self, shell: Shell, wrapped: Wrapper, container: Container) -> None:
        super().__init__(shell, wrapped, replace(container, retries_refusals=True))
        self._patience_seconds = RETURN_SECONDS
        self._received_bytes: Counter[Stream] = Counter()
        self._follower: Shell | None = None
        self._first_symptom = ""
        self._fruitless_followers = 0

    async def start(self) -> None:
        """Start the command as `WrappedProcess` does. Also raises Withdrawn."""
        await super().start()
        if self._first_symptom and not self._has_sent_all_input and not self._is_over:
            await self._interrupt(self._first_symptom)

    @property
    def has_left_shell_idle(self) -> bool:
        return not self._first_symptom and super().has_left_shell_idle

    async def abandon(self) -> None:
        try:
            await super().abandon()
        finally:
            if self._follower is not None:
                await self._follower.connection.aclose()

    async def _handle_output(self, chunk: Chunk) -> None:
        self._received_bytes[chunk.stream] += len(chunk.data)
        self._fruitless_followers = 0
        await super()._handle_output(chunk)

    async def _handle_status(self, content: bytes) -> None:
        exit_code = 0  # That is also what a restarting kubelet reports.
        with suppress(ExecError):
            exit_code = channels.exit_code_of(content)
        if self._follower is not None and exit_code == wrapper.WITHDRAWN:
            await self._container.run_script(wrapper.releasing(self._preparation))
            self._fail(Withdrawn.with_fate(self._first_symptom, killed=True))
        if self._follower is not None and exit_code:
            self._fruitless_followers += 1
        await super()._handle_status(content)

    async def _handle_break(self, symptom: str) -> None:
        await self._raise_if_timed_out()
        self._first_symptom = self._first_symptom or symptom
        if self._start is not None and not self._has_sent_all_input:
            await self._interrupt(self._first_symptom)
        if self._fruitless_followers >= _MAX_FRUITLESS_FOLLOWERS:
            await self._interrupt(f"{self._first_symptom}, and no result was stored")
        try:
            await self._follow()
        except SandberthError as error:
            self._kill_seconds = _LAST_TRY_SECONDS
            await self._interrupt(f"{self._first_symptom}, and the client could not get back to it ({error})")

    async def _follow(self) -> None:
        await (self._follower or self._shell).connection.aclose()
        idle = Wrapper(Command(("true",), self._container.name))
        self._follower = await self._container.open_shell(idle, RETURN_SECONDS)
        self._socket = self._follower.socket
        received = self._received_bytes
        await self._follower.send(wrapper.following(self._preparation, received["stdout"], received["stderr"]))
        self._socket.confirm_sent()

    async def _release(self, end: End) -> None:
        if self._follower is None:
            await super()._release(end)
        else:
            await self._container.run_script(wrapper.releasing(self._preparation))
