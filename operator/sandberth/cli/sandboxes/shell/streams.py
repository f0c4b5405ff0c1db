"""Copies standard input, output and the terminal's size to and from a program in a Sandbox.

Reads and writes run in threads, so that a full pipe or a pager cannot block the Sandbox's keep-alive renewals.
"""

import asyncio
import os
import select
import signal
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, contextmanager, suppress
lazy import termios
lazy import tty

from sandberth.client import AsyncProcess, SandberthError
from sandberth.client.tasks import cancel
from sandberth.client.threads import in_thread

STDIN = 0
STDOUT = 1
STDERR = 2
_PIECE_BYTES = 2**18


async def write(data: bytes, descriptor: int = STDOUT) -> None:
    """Write all data to stdout or stderr. Raises BrokenPipeError for a closed pipe, SandberthError for other errors."""
    try:
        await in_thread(_write, memoryview(data), descriptor)
    except BrokenPipeError:
        raise
    except OSError as error:
        raise SandberthError(f"cannot write the output: {error.strerror}") from error


async def write_all(chunks: AsyncGenerator[bytes]) -> None:
    async with aclosing(chunks):
        async for chunk in chunks:
            await write(chunk)


async def write_output(process: AsyncProcess) -> int:
    """Write a program's output and error output, and return its exit code."""
    async for chunk in process:
        await write(chunk.data, STDOUT if chunk.stream == "stdout" else STDERR)
    return await process.wait()


@asynccontextmanager
async def sending_input(process: AsyncProcess, *, stdin: bool, terminal: bool) -> AsyncIterator[None]:
    """Forward stdin and terminal resizes to a process. If both are forwarded, keys such as Ctrl-C are sent as input."""
    async with AsyncExitStack() as stack:
        if stdin and terminal:
            stack.enter_context(_raw_input())
        if terminal:
            stack.push_async_callback(cancel, asyncio.create_task(_send_sizes(process)))
        if stdin:
            stack.push_async_callback(cancel, asyncio.create_task(_send_input(process)))
        yield


async def _send_input(process: AsyncProcess) -> None:
    with suppress(OSError):  # If stdin cannot be read, as under nohup, treat it as empty.
        while data := await in_thread(_read):
            await process.write(data)
    await process.close_stdin()


async def _send_sizes(process: AsyncProcess) -> None:
    changed = asyncio.Event()
    # Windows has no resize signal, so there the Sandbox's terminal keeps its initial size.
    if hasattr(signal, "SIGWINCH"):
        asyncio.get_running_loop().add_signal_handler(signal.SIGWINCH, changed.set)
    while True:
        await process.resize(*os.get_terminal_size(STDOUT if os.isatty(STDOUT) else STDIN))
        await changed.wait()
        changed.clear()


@contextmanager
def _raw_input() -> Iterator[None]:
    settings = termios.tcgetattr(STDIN)
    try:
        tty.setraw(STDIN, termios.TCSADRAIN)  # TCSADRAIN keeps input that the user has already typed.
        yield
    finally:
        with suppress(termios.error):  # The terminal may have been closed, and then there is nothing to restore.
            termios.tcsetattr(STDIN, termios.TCSADRAIN, settings)


def _read() -> bytes:
    while True:
        try:
            return os.read(STDIN, _PIECE_BYTES)
        except BlockingIOError:  # The parent process may have made stdin non-blocking.
            select.select([STDIN], [], [])


def _write(data: memoryview, descriptor: int) -> None:
    while data:
        try:
            data = data[os.write(descriptor, data) :]
        except BlockingIOError:
            select.select([], [descriptor], [])
