"""`sandberth dashboard`: opens the dashboard of the operator or the scheduler in a browser."""

import os
import webbrowser
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from sandberth.cli.common.outcome import interruptible
from sandberth.cli.common.question import Context, InstalledNamespace, Kubeconfig, ask
from sandberth.cli.dashboard.leaderforward import LeaderForward
from sandberth.kube import names
from sandberth.lab.cluster.kind.cluster import KindCluster
from sandberth.lab.cluster.local import LocalCluster
from sandberth.lab.cluster.places import clusters_directory, is_cluster_name
from sandberth.lab.cluster.services import OPERATOR, SCORES, page_url


def open_dashboard(
    *,
    name: Annotated[
        str | None, typer.Option(help="Name of a cluster on this machine; default: the one in $KUBECONFIG.")
    ] = None,
    port: Annotated[int, typer.Option(min=0, max=65535, help="Local port; 0: any free port.")] = 0,
    browser: Annotated[
        bool, typer.Option("--open/--no-open", help="Open a browser, or only print the address.")
    ] = True,
    scheduler: Annotated[
        bool, typer.Option("--scheduler", help="Show the decisions for Pods with `schedulerName: sandberth`.")
    ] = False,
    namespace: InstalledNamespace = names.NAMESPACE,
    kubeconfig: Kubeconfig = None,
    context: Context = None,
) -> None:
    """Open the dashboard.

    This forwards a port to the leader's Pod, and follows leader changes.

    It runs until Ctrl-C. In a local cluster the operator is a local process, so no port is forwarded.

    Example: sandberth dashboard

    Example: sandberth dashboard --name default --no-open
    """
    cluster, kubeconfig = cluster_of(name, kubeconfig)
    if cluster is not None:
        _show(page_url(LocalCluster(cluster), SCORES if scheduler else OPERATOR), browser=browser)
        return
    program = "scheduler" if scheduler else "operator"
    show = partial(_show, browser=browser)
    with interruptible(), suppress(KeyboardInterrupt):
        ask(kubeconfig, context, lambda client: LeaderForward(client, program, namespace).run(port, show))


def cluster_of(name: str | None, kubeconfig: Path | None) -> tuple[str | None, Path | None]:
    """Return the local cluster selected by name or by the current kubeconfig, and the kubeconfig to use.

    A kind cluster is treated like any other cluster: only its kubeconfig is returned.
    """
    if name is not None:
        kind = KindCluster(name)
        return (None, kind.kubeconfig) if kind.exists() else (name, None)
    folder = Path(kubeconfig or os.environ.get("KUBECONFIG", "")).absolute().parent
    is_cluster = folder.parent == clusters_directory().absolute() and is_cluster_name(folder.name)
    return (folder.name if is_cluster and LocalCluster(folder.name).exists() else None), kubeconfig


def _show(url: str, *, browser: bool) -> None:
    typer.echo(f"The dashboard is at {url}")
    if browser and not webbrowser.open(url):
        typer.echo("no browser found; open the address manually", err=True)
