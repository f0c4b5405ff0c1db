"""Sends and receives the messages of one exec or attach websocket."""

from dataclasses import dataclass
from typing import Literal

import aiohttp

from sandberth.client import channels
from sandberth.client.channels import Channel
from sandberth.client.errors import ExecInterrupted
from sandberth.kube.api.websocket import PingingWebSocket

Stream = Literal["stdout", "stderr"]
_STREAMS: dict[int, Stream] = {Channel.STDOUT: "stdout", Channel.STDERR: "stderr"}


@dataclass(frozen=True, slots=True)
class Chunk:
    """Some bytes that a command printed; a chunk may end inside a line or a character."""

    stream: Stream
    data: bytes


@dataclass(frozen=True, slots=True)
class FinalStatus:
    """The Status that Kubernetes sends last."""

    content: bytes


@dataclass(frozen=True, slots=True)
class Break:
    """The connection has ended without a Status."""

    symptom: str


@dataclass(frozen=True, slots=True)
class ExecConnection:
    """A websocket to a command, which error messages call `program`."""

    socket: PingingWebSocket
    program: str

    @property
    def can_close_stdin(self) -> bool:
        return self.socket.protocol == channels.V5

    async def send(self, message: bytes) -> None:
        try:
            await self.socket.send_bytes(message)
        except (aiohttp.ClientError, OSError) as error:
            raise ExecInterrupted(f"{self.program} takes no more input: {error}") from error

    async def receive(self, seconds: float | None = None) -> Chunk | FinalStatus | Break:
        """Return the next message that is not empty. Raises TimeoutError after `seconds`."""
        while True:
            message = await self.socket.receive(seconds)
            if message.type is not aiohttp.WSMsgType.BINARY:
                return Break(f"the connection broke before {self.program} returned an exit code")
            channel = message.data[0]
            content = message.data[1:]
            if channel in _STREAMS and content:
                return Chunk(_STREAMS[channel], content)
            if channel == Channel.ERROR and content:
                return FinalStatus(content)
