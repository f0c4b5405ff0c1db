"""Commands that access an existing Sandbox: `exec`, `logs`, `cp` and `port-forward`."""

import asyncio
import os
from contextlib import suppress
from typing import Annotated

import typer

from sandberth.cli.common.checking import checked_by
from sandberth.cli.common.durations import duration_seconds
from sandberth.cli.common.question import Context, Kubeconfig, Namespace
from sandberth.cli.sandboxes.arguments import ports_of, remote_of, variables_of
from sandberth.cli.sandboxes.connected import Container, Name, with_client
from sandberth.cli.sandboxes.program import Env, Stdin, Tty, usable_tty, workdir_of
from sandberth.cli.sandboxes.shell.programs import run_command
from sandberth.cli.sandboxes.shell.refusals import log_refusals, refusals_of
from sandberth.cli.sandboxes.shell.streams import write_all
from sandberth.client import AsyncClient
from sandberth.client.commands.arguments import user_of
from sandberth.core.errors import SandberthError

User = Annotated[
    str | None,
    typer.Option(
        "--user",
        "-u",
        metavar="USER[:GROUP]",
        callback=lambda text: text and checked_by(user_of)(text),
        help="Name or ID of the user to act as. The container must run as root.",
    ),
]


def exec_command(
    name: Name,
    command: Annotated[list[str], typer.Argument(metavar="COMMAND", help="The command and its arguments.")],
    *,
    stdin: Stdin = False,
    tty: Tty = False,
    env: Env = None,
    workdir: Annotated[str | None, typer.Option("--workdir", "-w", callback=workdir_of, help="Working folder.")] = None,
    user: User = None,
    container: Container = None,
    namespace: Namespace = None,
    kubeconfig: Kubeconfig = None,
    context: Context = None,
) -> None:
    """Run a command in a Sandbox.

    The exit code is the command's. Ctrl-C kills the command.

    Example: sandberth exec -it box -- sh
    """
    variables = variables_of(env or (), os.environ)
    tty = usable_tty(stdin=stdin, tty=tty)

    async def action(client: AsyncClient) -> int:
        sandbox = await client.get(name)
        earlier = refusals_of(sandbox)
        code = await run_command(
            sandbox, command, stdin=stdin, tty=tty, env=variables, cwd=workdir, user=user, container=container
        )
        if code != 0:
            await log_refusals(sandbox, earlier)
        return code

    with_client(kubeconfig, context, namespace, action)


def _since_seconds(text: str) -> float:
    return duration_seconds(text, most_hours=365 * 24)


def show_logs(
    name: Name,
    *,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Stream until the program ends.")] = False,
    tail: Annotated[int, typer.Option(min=-1, help="Only so many last lines; -1: all.")] = -1,
    since: Annotated[
        str | None,
        typer.Option(
            callback=lambda text: text and checked_by(_since_seconds)(text), help="Only newer lines: 30s, 5m, 1h."
        ),
    ] = None,
    timestamps: Annotated[bool, typer.Option("--timestamps", help="Start each line with its time.")] = False,
    container: Container = None,
    namespace: Namespace = None,
    kubeconfig: Kubeconfig = None,
    context: Context = None,
) -> None:
    """Print the log of a Sandbox.

    Example: sandberth logs box --follow --tail 10
    """
    lines = None if tail < 0 else tail
    seconds = _since_seconds(since) if since else None

    async def action(client: AsyncClient) -> None:
        sandbox = await client.get(name)
        await write_all(
            sandbox.log_bytes(
                follow=follow, tail=lines, since_seconds=seconds, timestamps=timestamps, container=container
            )
        )

    with_client(kubeconfig, context, namespace, action)


def copy_files(
    source: Annotated[str, typer.Argument(metavar="SOURCE", help="A local path, or NAME:PATH.")],
    destination: Annotated[str, typer.Argument(metavar="DESTINATION", help="NAME:PATH, or a local path.")],
    *,
    user: User = None,
    container: Container = None,
    namespace: Namespace = None,
    kubeconfig: Kubeconfig = None,
    context: Context = None,
) -> None:
    """Copy a file or folder to or from a Sandbox.

    The image needs sh, and also tar unless you upload a single file.

    The copy goes into a destination that is a folder. FOLDER/. copies only the contents.

    Example: sandberth cp ./data box:/tmp/
    """
    from_remote = remote_of(source)
    to_remote = remote_of(destination)
    remote = from_remote or to_remote
    if remote is None or (from_remote and to_remote):
        raise typer.BadParameter(
            "exactly one path must be NAME:PATH; start a local path that has a colon or a drive letter with / or ./"
        )
    if "-" in {source, destination}:
        raise typer.BadParameter("- is not supported; pipe an archive through `sandberth exec -i NAME -- tar`")

    async def action(client: AsyncClient) -> None:
        files = (await client.get(remote.name)).files
        files = files.in_container(container) if container else files
        if to_remote:
            await files.upload(source, remote.path, user=user)
        else:
            await files.download(remote.path, destination, user=user)

    with_client(kubeconfig, context, remote.namespace or namespace, action)


def forward_ports(
    name: Name,
    ports: Annotated[list[str], typer.Argument(metavar="PORT", help="PORT, LOCAL:PORT, or :PORT for any local port.")],
    *,
    address: Annotated[str, typer.Option(help="Local address to listen on.")] = "127.0.0.1",
    namespace: Namespace = None,
    kubeconfig: Kubeconfig = None,
    context: Context = None,
) -> None:
    """Forward local TCP ports to a Sandbox.

    It runs until Ctrl-C or the Sandbox's end.

    Example: sandberth port-forward box 9000:8080
    """
    pairs = [ports_of(text) for text in ports]

    async def action(client: AsyncClient) -> None:
        sandbox = await client.get(name)
        for local, remote in pairs:
            typer.echo(f"Forwarding from {await sandbox.port(remote, local_port=local, host=address)} -> {remote}")
        with suppress(asyncio.CancelledError):  # Ctrl-C is the normal way to stop, so exit with code 0 as kubectl does.
            await sandbox.wait("finished", timeout=None)
            raise SandberthError(f"Sandbox {sandbox.namespace}/{name} has ended")

    with_client(kubeconfig, context, namespace, action)
