"""Keeps shells open between commands, as HTTP keeps connections alive. Opening one is most of a command's cost.

A shell runs one command at a time, so parallel commands open more of them. An idle shell may have been killed, or lost
its connection. It must therefore answer once before it gets a command, which could not safely be sent a second time.
"""

import asyncio
import os
import secrets
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from typing import NamedTuple

import aiohttp

from sandberth.client import channels
from sandberth.client.commands import wrapper
from sandberth.kube.api.websocket import PingingWebSocket

REUSE_VARIABLE = "SANDBERTH_REUSE_SHELLS"
IDLE_SECONDS = 30.0
# An open connection outlives a revoked permission, so a shell gets no command after this long.
MAX_AGE_SECONDS = 120.0
_MAX_IDLE_SHELLS = 256  # Each takes a file descriptor, and a process often has only 1,024.
_ANSWER_SECONDS = 2.0
_SWITCH = dict.fromkeys(("", "1", "true", "yes", "on"), True) | dict.fromkeys(("0", "false", "no", "off"), False)


class Place(NamedTuple):
    """Identifies the container of a shell."""

    sandbox_uid: str
    pod_identity: str
    container: str


@dataclass(slots=True, eq=False)
class Shell:
    """A `sh` that reads commands from `socket`. Closing `connection` ends it. Its first command tells its `pid`."""

    place: Place
    program: str
    socket: PingingWebSocket
    connection: AsyncExitStack
    pid: int | None = None
    opened_at: float = field(default_factory=lambda: asyncio.get_running_loop().time())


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

    async def take(self, place: Place) -> Shell | None:
        """Return a shell that has just answered, or None. The newest is tried first, so that spare ones expire."""
        while shell := next((each for each in reversed(self._timers) if each.place == place), None):
            timer, answers = self._timers.pop(shell), False
            timer.cancel()
            try:
                async with asyncio.timeout(_ANSWER_SECONDS):
                    answers = asyncio.get_running_loop().time() < timer.when() and await _answers(shell.socket)
            except TimeoutError:
                self.discard(place.sandbox_uid)  # The others would probably take as long.
            finally:
                if not answers:
                    self._discard(shell)
            if answers:
                return shell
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


async def _answers(socket: PingingWebSocket) -> bool:
    token, received = secrets.token_hex(8), b""
    with suppress(aiohttp.ClientError, OSError):
        for request in channels.input_messages(wrapper.confirming(token)):
            await socket.send_bytes(request)
        while (message := await socket.receive()).type is aiohttp.WSMsgType.BINARY:
            channel, content = message.data[0], message.data[1:]
            if channel == channels.Channel.ERROR and content:
                break
            if channel == channels.Channel.STDOUT:
                received = (received + content)[-len(token) :]
                if received == token.encode():
                    return True
    return False


def _reuse_from_environment() -> bool:
    text = os.environ.get(REUSE_VARIABLE, "")
    if (reuse := _SWITCH.get(text.strip().lower())) is None:
        raise ValueError(f"{REUSE_VARIABLE} must be true or false, not {text!r}")
    return reuse
