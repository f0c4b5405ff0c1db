"""Runs a program in the foreground: a command by exec, or the Sandbox's own program."""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, aclosing, suppress

from sandberth.client import AsyncProcess, AsyncSandbox, ExecError, Exit, SandboxNotRunning, Unreachable
from sandberth.client.tasks import cancel
from sandberth.shell import streams

LOG = logging.getLogger(__name__)
_EXIT_SECONDS = 15.0  # from the end of the log until the Pod shows the exit
_ROTATION_BYTES = 10 * 2**20  # the kubelet's default
_LINE_PREFIX_BYTES = 40  # time and stream, in the node's file
_RETRY_SECONDS = 1.0
_LISTEN_SECONDS = 0.2


def in_folder(command: Sequence[str], folder: str | None, *, create: bool = False) -> Sequence[str]:
    """Return a command that runs this one in a working folder."""
    script = 'mkdir -p "$0" && ' * create + 'cd "$0" || exit 126; exec "$@"'
    return ["sh", "-c", script, folder, *command] if folder else command


async def run_command(
    sandbox: AsyncSandbox,
    command: Sequence[str],
    *,
    stdin: bool,
    tty: bool,
    env: Mapping[str, str] | None = None,
    container: str | None = None,
) -> int:
    """Run a command by exec and return its exit code."""
    async with (
        sandbox.process(command, stdin=stdin, tty=tty, lossless=True, env=env, container=container) as process,
        streams.sending_input(process, stdin=stdin, terminal=tty),
    ):
        return await streams.write_output(process)


async def follow_program(sandbox: AsyncSandbox, *, stdin: bool, tty: bool) -> Exit:
    """Show the output of the Sandbox's own program from its start, and return its exit.

    The output comes from the log, because the program starts before anyone can attach.
    """
    async with AsyncExitStack() as stack:
        process = None
        if stdin or tty:
            with suppress(SandboxNotRunning):  # it has ended already
                process = await stack.enter_async_context(sandbox.attach(stdin=stdin, tty=tty))
        if process is None:
            return await _follow_log(sandbox)
        if tty:
            return await _show_terminal(sandbox, process, stdin=stdin)
        stack.push_async_callback(cancel, asyncio.create_task(process.wait()))  # unread output would block the program
        async with streams.sending_input(process, stdin=True, terminal=False):
            return await _follow_log(sandbox)


async def _follow_log(sandbox: AsyncSandbox) -> Exit:
    tail = None
    while True:
        with suppress(Unreachable, TimeoutError):
            with suppress(SandboxNotRunning):  # the program could not start
                await _show_log(sandbox, tail)
            return await sandbox.wait_exit(timeout=_EXIT_SECONDS)
        LOG.warning("the log stream broke, so some output may be missing")
        await asyncio.sleep(_RETRY_SECONDS)
        await sandbox.refresh()  # raises if the API server stays away
        tail = 0


async def _show_log(sandbox: AsyncSandbox, tail: int | None) -> None:
    stored = 0
    async with aclosing(sandbox.log_bytes(follow=True, tail=tail)) as chunks:
        async for chunk in chunks:
            stored += len(chunk) + chunk.count(b"\n") * _LINE_PREFIX_BYTES
            await streams.write(chunk)
    if stored >= _ROTATION_BYTES:
        LOG.warning("nodes rotate a log of this size, so some output may be missing; --exec loses none")


async def _show_terminal(sandbox: AsyncSandbox, process: AsyncProcess, *, stdin: bool) -> Exit:
    """Show the log so far, then the attached output. The log has only whole lines, so it lacks a prompt."""
    attached = await _listen(process)  # the API server answers before it has attached
    logged = b"".join([chunk async for chunk in sandbox.log_bytes()]).replace(b"\r\n", b"\n").replace(b"\n", b"\r\n")
    attached += await _listen(process)  # what is in the log may still be on its way
    if process.is_over:
        return await _follow_log(sandbox)
    if stdin:
        LOG.info("if you see no prompt, press Enter")
    async with streams.sending_input(process, stdin=stdin, terminal=True):
        await streams.write(joined(logged, attached))
        await streams.write_output(process)
    return await sandbox.wait_exit()


async def _listen(process: AsyncProcess) -> bytes:
    """Return the output of the next moment."""
    output = bytearray()
    with suppress(TimeoutError, ExecError):
        async with asyncio.timeout(_LISTEN_SECONDS):
            async for chunk in process:
                output += chunk.data
    return bytes(output)


def joined(earlier: bytes, later: bytes) -> bytes:
    """Join two parts of one output. What ends the first and starts the second appears once."""
    view = memoryview(later)
    overlap = next(size for size in range(min(len(earlier), len(later)), -1, -1) if earlier.endswith(view[:size]))
    return earlier + later[overlap:]
