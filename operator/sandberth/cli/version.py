"""`sandberth version`: prints the versions of this command and of the installation in a cluster."""

import asyncio
from typing import Annotated, Any

import typer

from sandberth import __version__
from sandberth.cli.common.output import Column, Output, OutputOption, print_answer
from sandberth.cli.common.question import Context, InstalledNamespace, Kubeconfig, ask
from sandberth.cli.doctor.checks.installation import Unread, image_of
from sandberth.cli.doctor.checks.reading import read_programs, read_served_versions
from sandberth.core.errors import SandberthError
from sandberth.core.wording import one_line
from sandberth.kube import names
from sandberth.kube.api.client import Client

_TIMEOUT_SECONDS = 5.0
_COLUMNS = (Column("WHAT"), Column("VERSION"))


def show_version(
    *,
    client_only: Annotated[bool, typer.Option("--client", help="Do not contact a cluster.")] = False,
    output: OutputOption = Output.TABLE,
    namespace: InstalledNamespace = names.NAMESPACE,
    kubeconfig: Kubeconfig = None,
    context: Context = None,
) -> None:
    """Print the versions of this command and the installation.

    In JSON, null means unknown.

    Without a cluster only the command's version is printed, with a note on stderr.

    Example: sandberth version --output yaml
    """
    if client_only and output in {Output.TABLE, Output.WIDE}:
        typer.echo(f"sandberth {__version__}")
        return
    versions: dict[str, Any] = {"client": __version__}
    if not client_only:
        try:
            versions |= ask(
                kubeconfig, context, lambda client: _installed(client, namespace), timeout_seconds=_TIMEOUT_SECONDS
            )
        except SandberthError as error:
            typer.echo(f"sandberth: {one_line(str(error))}", err=True)
    rows = [(what, ", ".join(each) if isinstance(each, list) else each) for what, each in versions.items()]
    print_answer(output, _COLUMNS, rows, versions, versions)


async def _installed(client: Client, namespace: str) -> dict[str, Any]:
    programs, served = await asyncio.gather(read_programs(client, namespace), read_served_versions(client))
    server, *workloads = programs
    images = [None if isinstance(each, Unread) else image_of(each) for each in workloads]
    return {
        "server": None if isinstance(server, Unread) else server.get("gitVersion"),
        names.GROUP: None if isinstance(served, Unread) else served or ["not installed"],
        **dict(zip(("operator", "reporter", "apiReporter"), images, strict=True)),
    }
