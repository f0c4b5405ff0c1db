"""Sends a command's input, either as it is or in frames for the wrapper's listener."""

import asyncio
from collections.abc import Awaitable, Callable

from sandberth.client import channels
from sandberth.client.commands import frames
from sandberth.client.commands.connections import ExecConnection
from sandberth.client.errors import ExecError


class InputWriter:
    """Passes messages to `send`, as frames if it has a `frame_key`."""

    def __init__(
        self, connection: ExecConnection, send: Callable[[bytes], Awaitable[None]], frame_key: str = ""
    ) -> None:
        self._connection = connection
        self._send = send
        self._frame_key = frame_key
        self.is_closed = False

    @property
    def sends_frames(self) -> bool:
        return bool(self._frame_key)

    @property
    def can_close(self) -> bool:
        return self.sends_frames or self._connection.can_close_stdin

    async def write(self, content: bytes) -> None:
        messages = frames.of_input(self._frame_key, content) if self.sends_frames else channels.input_messages(content)
        for message in messages:
            if self.is_closed:
                raise ExecError(f"{self._connection.program} takes no more input after close_stdin")
            await self._send(message)
            await asyncio.sleep(0)  # Yield to the event loop, so that it can notice a lost connection.

    async def close(self) -> None:
        if not self.can_close:
            raise ExecError(
                f"the API server speaks {self._connection.socket.protocol} only, which cannot end the input of a "
                f"command; {channels.V5} comes with Kubernetes 1.30"
            )
        message = frames.end(self._frame_key) if self.sends_frames else channels.end_of_input()
        await self._send(message)
        self.is_closed = True

    async def resize(self, columns: int, rows: int) -> None:
        await self._send(channels.resize(columns, rows))
