"""Runs commands in a Sandbox: websocket, deadline and cleanup."""

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Literal, Self

import aiohttp

from sandberth.client import channels, marking
from sandberth.client.channels import Channel, NotStarted
from sandberth.client.errors import (
    CommandFailed,
    ExecError,
    ExecInterrupted,
    ExecTimeout,
    OutputTooLarge,
    SandboxNotRunning,
)
from sandberth.client.locating import Locator, Pod
from sandberth.client.sockets import Sockets
from sandberth.client.tasks import cancel
from sandberth.core.errors import SandberthError

MAX_OUTPUT_BYTES = 64 * 2**20
_HEARTBEAT_SECONDS = 60.0
_KILL_SECONDS = 10.0
_ENV_SPELLINGS = ('"env"', "`env`", "'env'")  # runc, crun, youki
_LAUNCHER_WITHOUT_ENV = b'exec: "env": '


@dataclass(frozen=True, slots=True)
class Chunk:
    """Some bytes that a command printed; a chunk may end inside a line or a character."""

    stream: Literal["stdout", "stderr"]
    data: bytes


@dataclass(frozen=True, slots=True)
class ExecResult:
    """The exit code and output of a command."""

    command: tuple[str, ...]
    exit_code: int
    stdout_bytes: bytes
    stderr_bytes: bytes

    @property
    def stdout(self) -> str:
        """Return the output as UTF-8 text. Invalid bytes are replaced."""
        return self.stdout_bytes.decode("utf-8", "replace")

    @property
    def stderr(self) -> str:
        """Return the error output as UTF-8 text. Invalid bytes are replaced."""
        return self.stderr_bytes.decode("utf-8", "replace")

    def check(self) -> Self:
        """Return this result. Raises CommandFailed if the exit code is not 0."""
        if self.exit_code != 0:
            raise CommandFailed(self.command, self.exit_code, self.stdout, self.stderr)
        return self


class _NoEnvProgram(ExecError):  # noqa: N818 - named for the state
    pass


class AsyncProcess:
    """A running command. Iterate over it for chunks of output, then read `exit_code`.

    Output is read only as fast as you iterate. A command that prints faster blocks.
    """

    def __init__(
        self,
        socket: aiohttp.ClientWebSocketResponse,
        command: tuple[str, ...],
        *,
        seconds: float | None,
        is_marked: bool,
    ) -> None:
        self.command = command
        self.exit_code: int | None = None
        self._socket = socket
        self._seconds = seconds
        self._deadline = None if seconds is None else asyncio.get_running_loop().time() + seconds
        self._is_marked = is_marked
        self._is_over = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Chunk:
        while not self._is_over:
            try:
                async with asyncio.timeout_at(self._deadline):
                    message = await self._socket.receive()
            except TimeoutError as error:
                raise ExecTimeout(self.command, self._seconds or 0.0, killed=False) from error
            chunk = self._taken(message)
            if chunk is not None:
                return chunk
        raise StopAsyncIteration

    async def wait(self) -> int:
        """Wait for the command to end and return its exit code. Unread output is discarded."""
        async for _ in self:
            pass
        if self.exit_code is None:
            raise ExecInterrupted(f"the exit code of {self.command[0]} is unknown")
        return self.exit_code

    async def write(self, data: bytes | str) -> None:
        """Send input without waiting for it to be read. The command must have been started with `stdin=True`."""
        content = data.encode() if isinstance(data, str) else data
        try:
            async with asyncio.timeout_at(self._deadline):
                for message in channels.input_messages(content):
                    await self._send(message)
        except TimeoutError as error:
            raise ExecTimeout(self.command, self._seconds or 0.0, killed=False) from error

    @property
    def can_close_stdin(self) -> bool:
        """Whether the API server can tell the command that its input has ended."""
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

    async def _send(self, message: bytes) -> None:
        try:
            await self._socket.send_bytes(message)
        except (aiohttp.ClientError, OSError) as error:
            raise ExecInterrupted(f"{self.command[0]} takes no more input: {error}") from error

    def _taken(self, message: aiohttp.WSMessage) -> Chunk | None:
        if message.type is not aiohttp.WSMsgType.BINARY:
            self._is_over = True
            raise ExecInterrupted(f"the connection broke before {self.command[0]} returned an exit code")
        channel, content = message.data[0], message.data[1:]
        if channel == Channel.STDOUT and content:
            return Chunk("stdout", content)
        if channel == Channel.STDERR and content:
            return Chunk("stderr", content)
        if channel == Channel.ERROR and content:
            self._is_over = True
            try:
                self.exit_code = channels.exit_code_of(content)
            except NotStarted as error:
                if self._is_marked and any(spelling in str(error) for spelling in _ENV_SPELLINGS):
                    raise _NoEnvProgram(str(error)) from error
                self.exit_code = error.exit_code
                return Chunk("stderr", f"{error}\n".encode())
        return None

    @property
    def is_over(self) -> bool:
        """Whether the command or its connection has ended."""
        return self._is_over


class Executor:
    """Runs commands in the Pod of one Sandbox."""

    def __init__(self, sockets: Sockets, locator: Locator) -> None:
        self._sockets = sockets
        self._locator = locator
        self._has_env: dict[str, bool] = {}  # container -> whether its image has the program `env`, once that is known

    async def run(
        self,
        command: Sequence[str],
        container: str,
        *,
        stdin: bytes | str | None,
        env: Mapping[str, str],
        seconds: float | None,
        max_output_bytes: int,
    ) -> ExecResult:
        """Run a command and return its exit code and output."""
        content = stdin.encode() if isinstance(stdin, str) else stdin
        for _ in range(2):
            uses_env = self._uses_env(_words(command), container)
            process = self._process(
                command, container, env=env, seconds=seconds, stdin=stdin is not None, heartbeat=_HEARTBEAT_SECONDS
            )
            try:
                result = await _collected(process, content, max_output_bytes)
            except _NoEnvProgram:
                self._has_env[container] = False
                continue
            # The command itself could print the launcher's message, and must not run twice.
            may_lack_env = uses_env and result.exit_code != 0 and result.stderr_bytes.startswith(_LAUNCHER_WITHOUT_ENV)
            if not may_lack_env or await self._probe_env(container):
                return result
        raise ExecError(f"{command[0]} could not be started")

    @asynccontextmanager
    async def process(
        self,
        command: Sequence[str],
        container: str,
        *,
        stdin: bool,
        env: Mapping[str, str],
        seconds: float | None,
        tty: bool = False,
    ) -> AsyncIterator[AsyncProcess]:
        """Yield a running command. Leaving the block kills it if it still runs."""
        await self._probe_env(container)
        async with self._process(command, container, env=env, seconds=seconds, stdin=stdin, tty=tty) as process:
            yield process

    def script(
        self, text: str, arguments: Sequence[str], container: str, *, stdin: bool
    ) -> AbstractAsyncContextManager[AsyncProcess]:
        """Like `process`, for a shell script. The shell sets the mark, which saves the probe for `env`."""
        mark = marking.new_mark()
        command = marking.marked_script(text, arguments, mark)
        return self._process(command, container, env={}, seconds=None, stdin=stdin, mark=mark)

    @asynccontextmanager
    async def attach(self, container: str, *, stdin: bool, tty: bool) -> AsyncIterator[AsyncProcess]:
        """Yield the streams of the container's own program."""
        query = channels.query_of((), container, stdin=stdin, tty=tty)
        async with AsyncExitStack() as stack:
            socket = await self._locator.with_pod(lambda pod: self._sockets.open(stack, pod, "attach", query))
            yield AsyncProcess(socket, ("the program",), seconds=None, is_marked=False)

    async def _probe_env(self, container: str) -> bool:
        if container not in self._has_env:
            async with self._process(["env"], container, env={}, seconds=_KILL_SECONDS, stdin=False) as probe:
                try:
                    self._has_env[container] = await probe.wait() == 0
                except _NoEnvProgram:
                    self._has_env[container] = False
        return self._has_env[container]

    def _uses_env(self, words: Sequence[str], container: str) -> bool:
        return self._has_env.get(container, True) and marking.can_be_marked(words)

    @asynccontextmanager
    async def _process(
        self,
        command: Sequence[str],
        container: str,
        *,
        env: Mapping[str, str],
        seconds: float | None,
        stdin: bool,
        tty: bool = False,
        heartbeat: float | None = None,
        mark: str | None = None,
    ) -> AsyncIterator[AsyncProcess]:
        words = _words(command)
        has_env = mark is None and self._uses_env(words, container)
        if env and not has_env:
            raise ExecError("env= needs the program `env` in the image, and a command name without `=`")
        argv: Sequence[str] = words
        if has_env:
            mark = marking.new_mark()
            argv = marking.marked(words, mark, env)
        target: Pod | None = None

        async def connect(pod: Pod) -> aiohttp.ClientWebSocketResponse:
            nonlocal target
            target = pod
            query = channels.query_of(pod.command(argv, container), container, stdin=stdin, tty=tty)
            return await self._sockets.open(stack, pod, "exec", query, heartbeat=heartbeat)

        async with AsyncExitStack() as stack:
            process: AsyncProcess | None = None
            try:
                socket = await self._locator.with_pod(connect)
                process = AsyncProcess(socket, words, seconds=seconds, is_marked=has_env)
                yield process
            except _NoEnvProgram:
                raise
            except ExecTimeout as error:
                killed = mark is not None and await self._kill(target, mark, container)
                if error.command is not words:  # the timeout of another command inside the block
                    raise
                timeout = ExecTimeout(words, error.seconds, killed=killed)
                raise timeout from error
            except BaseException as error:
                # This includes cancellation during the handshake, when the command may already run.
                may_run = not process.is_over if process is not None else not isinstance(error, Exception)
                if mark is not None and may_run:
                    await asyncio.shield(self._kill(target, mark, container))
                if isinstance(error, ExecError) and "container not found" in str(error):
                    text = f"has no running container: {error}"
                    raise SandboxNotRunning(
                        self._sockets.namespace, self._sockets.name, text, message=str(error)
                    ) from error
                raise
            else:
                if mark is not None and not process.is_over:
                    await self._kill(target, mark, container)

    async def _kill(self, pod: Pod | None, mark: str, container: str) -> bool:
        """Kill the marked processes and return whether that is confirmed."""
        if pod is None:
            return True  # nothing was started
        argv = tuple(marking.killing(mark))
        try:
            async with AsyncExitStack() as stack:
                socket = await self._sockets.open(stack, pod, "exec", channels.query_of(argv, container, stdin=False))
                return await AsyncProcess(socket, argv, seconds=_KILL_SECONDS, is_marked=False).wait() == 0
        except SandberthError:
            return False


async def _collected(
    running: AbstractAsyncContextManager[AsyncProcess], stdin: bytes | None, max_output_bytes: int
) -> ExecResult:
    """Send all input while collecting the output, and return the result."""
    printed: dict[str, list[bytes]] = {"stdout": [], "stderr": []}
    left = max_output_bytes
    try:
        async with running as process, _fed(process, stdin):
            async for chunk in process:
                left -= len(chunk.data)
                if left < 0:
                    raise OutputTooLarge(
                        f"{process.command[0]} printed more than {max_output_bytes} bytes; "
                        "raise max_output_bytes, or read it in pieces with process()"
                    )
                printed[chunk.stream].append(chunk.data)
            exit_code = await process.wait()
    except ExecTimeout as error:
        error.stdout, error.stderr = (b"".join(pieces).decode("utf-8", "replace") for pieces in printed.values())
        raise
    return ExecResult(process.command, exit_code, b"".join(printed["stdout"]), b"".join(printed["stderr"]))


@asynccontextmanager
async def _fed(process: AsyncProcess, content: bytes | None) -> AsyncIterator[None]:
    """Send input during the block. The process may end without reading all of it."""
    if content is None:
        yield
        return
    if not process.can_close_stdin:
        await process.close_stdin()  # raises with the reason
    feeding = asyncio.create_task(_feed(process, content))
    try:
        yield
    finally:
        await cancel(feeding)


async def _feed(process: AsyncProcess, content: bytes) -> None:
    await process.write(content)
    await process.close_stdin()


def _words(command: Sequence[str]) -> tuple[str, ...]:
    if isinstance(command, str) or not command:
        raise TypeError('a command is a list of words, such as ["sh", "-c", "echo $HOME"]')
    return tuple(command)
