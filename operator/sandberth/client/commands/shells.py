"""Keeps shells open between commands, as HTTP keeps connections alive. Opening one is most of a command's cost.

A shell runs one command at a time, so parallel commands open more of them. A shell may have been killed, or lost its
connection. It must therefore answer once before it gets a command, which could not safely be sent a second time.
"""

import asyncio
import os
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from typing import NamedTuple

import aiohttp

from sandberth.client import channels
from sandberth.client.commands.process import STREAMS
from sandberth.client.commands.wrapper import Preparation, Wrapper
from sandberth.client.errors import ExecError
from sandberth.kube.api.websocket import PingingWebSocket

REUSE_VARIABLE = "SANDBERTH_REUSE_SHELLS"
IDLE_SECONDS = 30.0
# An open connection outlives a revoked permission, so a shell gets no command after this long.
MAX_AGE_SECONDS = 120.0
_MAX_IDLE_SHELLS = 256  # Each takes a file descriptor, and a process often has only 1,024.
_ANSWER_SECONDS = 2.0
_MAX_ANSWER_BYTES = 2_000
_SWITCH = dict.fromkeys(("", "1", "true", "yes", "on"), True) | dict.fromkeys(("0", "false", "no", "off"), False)


class Place(NamedTuple):
    """Identifies the container of a shell."""

    sandbox_uid: str
    pod_identity: str
    container: str


class NoAnswer(ExecError):  # noqa: N818
    """A shell or its connection has ended before it got a command."""


@dataclass(slots=True, eq=False)
class Shell:
    """A `sh` that reads commands from `socket`. Closing `connection` ends it."""

    place: Place
    program: str
    socket: PingingWebSocket
    connection: AsyncExitStack
    preparation: Preparation = field(default=Preparation(pid=0, reads_frames=False, folder=""))
    opened_at: float = field(default_factory=lambda: asyncio.get_running_loop().time())

    async def send(self, script: str) -> None:
        # Ignore a failed send, because the next read from the websocket tells why the connection was closed.
        with suppress(aiohttp.ClientError, OSError):
            for message in channels.input_messages(script.encode("utf-8", "surrogateescape")):
                await self.socket.send_bytes(message)

    async def prepare(self, wrapped: Wrapper) -> None:
        """Wait until the shell is ready for a command. Raises NoAnswer."""
        await self.send(wrapped.preparing(is_first=not self.preparation.pid))
        printed = dict.fromkeys(STREAMS, b"")
        while (message := await self.socket.receive()).type is aiohttp.WSMsgType.BINARY:
            channel = message.data[0]
            content = message.data[1:]
            if channel == channels.Channel.ERROR and content:
                output = b"".join(printed.values()).decode("utf-8", "replace")
                raise NoAnswer(f"{channels.cause_in(content)} {output}".strip())
            if channel in printed:
                printed[channel] = (printed[channel] + content)[-_MAX_ANSWER_BYTES:]
                on_stdout, on_stderr = map(wrapped.preparation_in, printed.values())
                if on_stdout and on_stderr:
                    self.preparation = on_stdout
                    self.socket.confirm_sent()
                    return
        raise NoAnswer("the connection broke")


class IdleShells:
    """The idle shells of one client. With `reuse` None, the environment decides whether it keeps any."""

    def __init__(self, *, reuse: bool | None) -> None:
        self.may_reuse = _reuse_from_environment() if reuse is None else reuse
        self._timers: dict[Shell, asyncio.TimerHandle] = {}  # The shell that has been idle longest comes first.
        self._closing: set[asyncio.Task[None]] = set()

    def keep(self, shell: Shell) -> None:
        loop = asyncio.get_running_loop()
        until = min(loop.time() + IDLE_SECONDS, shell.opened_at + MAX_AGE_SECONDS)
        self._timers[shell] = loop.call_at(until, self._discard, shell)
        if len(self._timers) > _MAX_IDLE_SHELLS:
            self._discard(next(iter(self._timers)))

    async def take(self, place: Place, wrapped: Wrapper) -> Shell | None:
        """Return a shell that is ready for the command, or None. The newest comes first, so that spare ones expire."""
        while shell := next((each for each in reversed(self._timers) if each.place == place), None):
            timer = self._timers.pop(shell)
            timer.cancel()
            try:
                if asyncio.get_running_loop().time() < timer.when():
                    async with asyncio.timeout(_ANSWER_SECONDS):
                        await shell.prepare(wrapped)
                    return shell
            except NoAnswer:
                pass
            except TimeoutError:
                self.discard(place.sandbox_uid)  # The others would probably take as long.
            except asyncio.CancelledError:
                self._discard(shell)
                raise
            self._discard(shell)
        return None

    def discard(self, sandbox_uid: str) -> None:
        """Begin to close the idle shells of a Sandbox."""
        for shell in [each for each in self._timers if each.place.sandbox_uid == sandbox_uid]:
            self._discard(shell)

    async def close(self) -> None:
        for shell in list(self._timers):
            self._discard(shell)
        await asyncio.gather(*self._closing, return_exceptions=True)

    def _discard(self, shell: Shell) -> None:
        if (timer := self._timers.pop(shell, None)) is not None:
            timer.cancel()
        task = asyncio.create_task(shell.connection.aclose())
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)


def _reuse_from_environment() -> bool:
    text = os.environ.get(REUSE_VARIABLE, "")
    if (reuse := _SWITCH.get(text.strip().lower())) is None:
        raise ValueError(f"{REUSE_VARIABLE} must be true or false, not {text!r}")
    return reuse
