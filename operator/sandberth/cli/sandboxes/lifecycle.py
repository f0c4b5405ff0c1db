"""The commands `sandberth suspend`, `sandberth resume` and `sandberth delete`."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Annotated

import typer

from sandberth.cli.common.durations import duration_seconds
from sandberth.cli.common.question import Context, Kubeconfig, Namespace
from sandberth.cli.sandboxes.connected import Timeout, with_client
from sandberth.cli.sandboxes.listing import QUALIFIED, name_of
from sandberth.cli.sandboxes.shell.waiting import wait_for_start
from sandberth.client import AsyncClient, AsyncSandbox, SandboxError, SandboxFailed
from sandberth.core.wording import one_line

Names = Annotated[list[str], typer.Argument(metavar="NAME", help="The Sandboxes: NAME or sandbox/NAME.")]


def suspend_sandboxes(
    sandboxes: Names,
    *,
    timeout: Timeout = "1m",
    namespace: Namespace = None,
    kubeconfig: Kubeconfig = None,
    context: Context = None,
) -> None:
    """Delete the Pods of Sandboxes and keep the Sandboxes.

    Only files on persistent volumes survive.

    Example: sandberth suspend box
    """

    async def suspend(sandbox: AsyncSandbox) -> None:
        await sandbox.suspend(timeout=duration_seconds(timeout))

    with_client(kubeconfig, context, namespace, lambda client: _change_all(client, sandboxes, suspend, "suspended"))


def resume_sandboxes(
    sandboxes: Names,
    *,
    timeout: Timeout = "5m",
    namespace: Namespace = None,
    kubeconfig: Kubeconfig = None,
    context: Context = None,
) -> None:
    """Start suspended Sandboxes again, and wait until they run.

    Example: sandberth resume box
    """

    async def resume(sandbox: AsyncSandbox) -> None:
        ended = await wait_for_start(await sandbox.resume(until=None), duration_seconds(timeout))
        if ended and ended.code:
            raise SandboxFailed(
                sandbox.namespace, sandbox.name, f"ended with exit code {ended.code}: {ended.message or ended.reason}"
            )

    with_client(kubeconfig, context, namespace, lambda client: _change_all(client, sandboxes, resume, "resumed"))


def delete_sandboxes(
    sandboxes: Names, *, namespace: Namespace = None, kubeconfig: Kubeconfig = None, context: Context = None
) -> None:
    """Delete Sandboxes and their Pods.

    Example: sandberth delete box
    """
    with_client(
        kubeconfig,
        context,
        namespace,
        lambda client: _change_all(client, sandboxes, lambda sandbox: sandbox.delete(), "deleted"),
    )


async def _change_all(
    client: AsyncClient, words: list[str], change: Callable[[AsyncSandbox], Awaitable[object]], done: str
) -> int:
    """Apply `change` to all named Sandboxes concurrently and return the exit code. One failure does not stop others."""

    async def change_one(name: str) -> int:
        try:
            await change(await client.get(name))
        except SandboxError as error:
            typer.echo(f"sandberth: {one_line(str(error))}", err=True)
            return 1
        typer.echo(f"{QUALIFIED}{name} {done}")
        return 0

    names = dict.fromkeys(name_of([word]) for word in words)
    return max(await asyncio.gather(*map(change_one, names)))
