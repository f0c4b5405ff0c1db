"""Keeps the variables of a command with a terminal out of the request's URL, which audit logs record.

A shell with a terminal cannot get its script as input, which the terminal would echo and alter. So a helper without a
terminal holds the script in a pipe, and the shell reads that through /proc. This needs no writable folder, and leaves
nothing behind.
"""

from contextlib import suppress

from sandberth.client.commands.arguments import Command
from sandberth.client.commands.process import AsyncProcess
from sandberth.client.errors import ExecError

# The helper prints the path of its pipe, and keeps that open until a line or the end of its input arrives.
_HELPER = """exec 3<&0
printf %s "$SANDBERTH_SCRIPT" | {
  exec 5<&0
  set -- /proc/self/task/*
  echo "/proc/${1##*/}/fd/5"
  read -r line <&3
}"""
_MAX_OUTPUT_BYTES = 1_000


def helper_command(script: str, container: str, shell: str, timeout_seconds: float) -> Command:
    return Command(
        (shell, "-c", _HELPER),
        container,
        env={"SANDBERTH_SCRIPT": script},
        timeout_seconds=timeout_seconds,
        stdin=True,
        purpose="the helper that passes env to a terminal",
    )


async def read_pipe_path(helper: AsyncProcess) -> str:
    """Return where the helper holds the script. Raises ExecError if it fails."""
    printed = {"stdout": b"", "stderr": b""}
    async for chunk in helper:
        printed[chunk.stream] = (printed[chunk.stream] + chunk.data)[:_MAX_OUTPUT_BYTES]
        if printed["stdout"].endswith(b"\n"):
            return printed["stdout"].decode("utf-8", "replace").strip()
    cause = printed["stderr"].decode("utf-8", "replace").strip() or "its helper has ended"
    raise ExecError(f"env could not be passed to the terminal: {cause}")


async def end_helper(helper: AsyncProcess) -> None:
    with suppress(ExecError):  # The command has started, and must not fail for the helper's sake.
        await helper.write(b"\n")
        await helper.wait()
