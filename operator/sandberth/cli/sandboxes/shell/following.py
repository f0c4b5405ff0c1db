"""Shows the output of a Sandbox's main process in the foreground, and forwards input to it."""

import asyncio
import logging
from contextlib import AsyncExitStack, aclosing, suppress

from sandberth.cli.sandboxes.shell import streams
from sandberth.client import AsyncProcess, AsyncSandbox, ExecError, Exit, SandberthError, SandboxNotRunning
from sandberth.client.tasks import cancel
from sandberth.kube.api.errors import NO_NODE_ADDRESS

LOG = logging.getLogger(__name__)
_EXIT_SECONDS = 15.0  # If a container has no log, wait this long for the Pod's status to show how its program exited.
_ROTATION_BYTES = 10 * 2**20  # By default, the kubelet rotates a container's log at this size.
_LINE_PREFIX_BYTES = 40  # The node's log file prefixes each line with a timestamp and the stream's name.
_LISTEN_SECONDS = 0.2


async def follow_program(sandbox: AsyncSandbox, *, stdin: bool, tty: bool) -> Exit:
    """Print all output of the Sandbox's main process, and return how the process ended.

    The output comes from the log, because the program starts before anyone can attach. Raises SandberthError at
    the end if the log had a gap.
    """
    async with AsyncExitStack() as stack:
        process = None
        if stdin or tty:
            with suppress(SandboxNotRunning):  # Attaching fails if the Sandbox's program has already ended.
                process = await stack.enter_async_context(sandbox.attach(stdin=stdin, tty=tty))
        if process is None:
            return await _follow_log(sandbox)
        if tty:
            return await _show_terminal(sandbox, process, stdin=stdin)
        # Discard the output of the attach connection, or the program would block. The user sees the container's log.
        stack.push_async_callback(cancel, asyncio.create_task(process.wait()))
        async with streams.sending_input(process, stdin=True, terminal=False):
            return await _follow_log(sandbox)


async def _follow_log(sandbox: AsyncSandbox) -> Exit:
    try:
        has_gap = await _show_log(sandbox)
    except SandboxNotRunning as error:
        if error.message == NO_NODE_ADDRESS:
            raise
        # A container whose program could not start has no log, so look for its exit code instead.
        try:
            return await sandbox.wait_exit(timeout=_EXIT_SECONDS)
        except TimeoutError:
            raise error from None
    ended = await sandbox.wait_exit()
    if has_gap:
        raise SandberthError(
            f"the program exited with code {ended.code}, but the node rotated its log before all of it was read, "
            "so the output has a gap; --exec loses none"
        )
    return ended


async def _show_log(sandbox: AsyncSandbox) -> bool:
    """Print the log until its container ends, and return whether a gap in it was seen."""
    stored = 0
    gap = asyncio.Event()
    async with aclosing(sandbox.log_bytes(follow=True, on_gap=gap.set)) as chunks:
        async for chunk in chunks:
            stored += len(chunk) + chunk.count(b"\n") * _LINE_PREFIX_BYTES
            await streams.write(chunk)
    if stored >= _ROTATION_BYTES and not gap.is_set():
        LOG.warning("nodes rotate a log of this size, so some output may be missing; --exec loses none")
    return gap.is_set()


async def _show_terminal(sandbox: AsyncSandbox, process: AsyncProcess, *, stdin: bool) -> Exit:
    """Print the container's log so far, then its live terminal. A pending shell prompt is not in the log."""
    # The API server accepts an attach request before the container is attached, so wait briefly before reading the log.
    # Otherwise, output printed between the read and the attachment would be lost.
    attached = await _listen(process)
    logged = b"".join([chunk async for chunk in sandbox.log_bytes()]).replace(b"\r\n", b"\n").replace(b"\n", b"\r\n")
    # Collect the live output that arrived while the log was read, so that lines in both are printed only once.
    attached += await _listen(process)
    if process.is_over:
        return await _follow_log(sandbox)
    if stdin:
        LOG.info("if you see no prompt, press Enter")
    async with streams.sending_input(process, stdin=stdin, terminal=True):
        await streams.write(joined(logged, attached))
        await streams.write_output(process)
    return await sandbox.wait_exit()


async def _listen(process: AsyncProcess) -> bytes:
    """Return the output that the attached process sends within `_LISTEN_SECONDS`."""
    output = bytearray()
    with suppress(TimeoutError, ExecError):
        async with asyncio.timeout(_LISTEN_SECONDS):
            async for chunk in process:
                output += chunk.data
    return bytes(output)


def joined(earlier: bytes, later: bytes) -> bytes:
    """Concatenate two overlapping parts of an output stream without repeating the overlap."""
    view = memoryview(later)
    overlap = next(size for size in range(min(len(earlier), len(later)), -1, -1) if earlier.endswith(view[:size]))
    return earlier + later[overlap:]
