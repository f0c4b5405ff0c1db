"""Runs a command in a Sandbox in the foreground, by exec."""

import logging
from collections.abc import Mapping, Sequence

from sandberth.cli.sandboxes.shell import streams
from sandberth.client import AsyncSandbox, CwdUnavailable, UserUnavailable
from sandberth.client.channels import NOT_EXECUTABLE_EXIT_CODE

LOG = logging.getLogger(__name__)


async def run_command(
    sandbox: AsyncSandbox,
    command: Sequence[str],
    *,
    stdin: bool,
    tty: bool,
    env: Mapping[str, str] | None = None,
    cwd: str | None = None,
    user: str | None = None,
    container: str | None = None,
) -> int:
    """Run a command by exec and return its exit code. As in Docker, that is 126 for a wrong folder or user."""
    running = sandbox.process(command, stdin=stdin, tty=tty, env=env, cwd=cwd, user=user, container=container)
    try:
        async with running as process, streams.sending_input(process, stdin=stdin, terminal=tty):
            return await streams.write_output(process)
    except (CwdUnavailable, UserUnavailable) as error:
        LOG.warning("%s", error)
        return NOT_EXECUTABLE_EXIT_CODE
