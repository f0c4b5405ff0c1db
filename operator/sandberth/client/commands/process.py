"""Streams the input, output and exit code of a running command over one websocket."""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal, NoReturn, Self

import aiohttp

from sandberth.client import channels
from sandberth.client.channels import Channel, NotStarted
from sandberth.client.commands.arguments import bytes_of
from sandberth.client.errors import ExecError, ExecInterrupted
from sandberth.kube.api.websocket import PingingWebSocket

Stream = Literal["stdout", "stderr"]
OutOfMemory = Literal["node", "sandbox-or-node"]
STREAMS: dict[int, Stream] = {Channel.STDOUT: "stdout", Channel.STDERR: "stderr"}


@dataclass(frozen=True, slots=True)
class Chunk:
    """Some bytes that a command printed; a chunk may end inside a line or a character."""

    stream: Stream
    data: bytes


class AsyncProcess:
    """A running command. Iterate over it for chunks of output, then read `exit_code`.

    Output is read only as fast as you iterate. A command that prints faster blocks.
    """

    def __init__(self, socket: PingingWebSocket, command: tuple[str, ...]) -> None:
        self.command = command
        self.exit_code: int | None = None
        self.out_of_memory: OutOfMemory | None = None  # As in `ExecResult`.
        self._socket = socket
        self._unread: deque[Chunk] = deque()
        self._read_lock = asyncio.Lock()
        self._is_over = False
        self._error: ExecError | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Chunk:
        await self._read_until(lambda: bool(self._unread))
        if self._unread:
            return self._unread.popleft()
        if self._error is not None:
            raise self._error
        raise StopAsyncIteration

    async def wait(self) -> int:
        """Wait for the command to end and return its exit code. Unread output is discarded."""
        async for _ in self:
            pass
        if self.exit_code is None:
            raise ExecInterrupted(f"the exit code of {self.command[0]} is unknown")
        return self.exit_code

    async def write(self, data: bytes | str) -> None:
        """Send input. The command must have been started with `stdin=True`.

        This blocks while the command is not reading, and a command stops reading if nobody reads its output. To send
        more than about 100 kB, read the output from another task or thread at the same time.
        """
        for message in channels.input_messages(bytes_of("data", data)):
            await self._send(message)

    @property
    def can_close_stdin(self) -> bool:
        """Whether stdin can be closed, which needs an API server that supports version 5 of the exec protocol."""
        return self._socket.protocol == channels.V5

    async def close_stdin(self) -> None:
        """Close the command's input."""
        if not self.can_close_stdin:
            raise ExecError(
                f"the API server speaks {self._socket.protocol} only, which cannot end the input of a command; "
                f"{channels.V5} comes with Kubernetes 1.30"
            )
        await self._send(channels.end_of_input())

    async def resize(self, columns: int, rows: int) -> None:
        """Set the size of the command's terminal. The command must have been started with `tty=True`."""
        await self._send(channels.resize(columns, rows))

    @property
    def is_over(self) -> bool:
        """Whether the command or its connection has ended."""
        return self._is_over

    async def _send(self, message: bytes) -> None:
        try:
            await self._socket.send_bytes(message)
        except (aiohttp.ClientError, OSError) as error:
            raise ExecInterrupted(f"{self.command[0]} takes no more input: {error}") from error

    async def _read_until(self, is_enough: Callable[[], bool]) -> None:
        while not self._is_over and not is_enough():
            async with self._read_lock:
                if not self._is_over and not is_enough():  # Another task may have read meanwhile.
                    await self._read()

    async def _read(self) -> None:
        message = await self._socket.receive()
        await self._handle(message)

    async def _handle(self, message: aiohttp.WSMessage) -> None:
        if message.type is not aiohttp.WSMsgType.BINARY:
            await self._handle_break(f"the connection broke before {self.command[0]} returned an exit code")
            return
        channel = message.data[0]
        content = message.data[1:]
        if channel in STREAMS and content:
            await self._handle_output(Chunk(STREAMS[channel], content))
        elif channel == Channel.ERROR and content:
            await self._handle_status(content)

    async def _handle_output(self, chunk: Chunk) -> None:
        self._unread.append(chunk)

    async def _handle_status(self, content: bytes) -> None:
        """Take the exit code from the Status that Kubernetes sends last."""
        try:
            exit_code = channels.exit_code_of(content)
        except NotStarted as error:
            exit_code = error.exit_code
            self._unread.append(Chunk("stderr", f"{error}\n".encode()))
        except ExecError as error:
            await self._interrupt(str(error))  # This always raises.
        await self._finish(exit_code)

    async def _handle_break(self, symptom: str) -> None:
        await self._interrupt(symptom)

    async def _finish(self, exit_code: int) -> None:
        self._is_over = True
        self.exit_code = exit_code

    async def _interrupt(self, symptom: str) -> NoReturn:
        """Raise the error for a command whose result is unknown."""
        self._fail(ExecInterrupted(symptom))

    def _fail(self, error: ExecError) -> NoReturn:
        """Raise an error now and at every later read."""
        self._is_over = True
        self._error = self._error or error
        raise self._error from None
