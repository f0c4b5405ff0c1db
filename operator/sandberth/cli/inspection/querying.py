"""Runs queries on a snapshot of the whole cluster, for `top`, `explain` and `what-if`."""

import gc
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path

import typer

from sandberth.cli.common.question import ask
from sandberth.cli.inspection.analysis.clustersnapshot import ClusterSnapshot
from sandberth.core.wording import one_line
from sandberth.kube.api.client import Client


def query_snapshot[T](
    kubeconfig: Path | None,
    context: str | None,
    operator_namespace: str,
    question: Callable[[ClusterSnapshot], Awaitable[T]],
    *,
    seed: int | None = None,
) -> T:
    """Call `question` with a ClusterSnapshot that has read nothing yet, and return its result.

    Raises the same errors as `ask`.
    """
    gc.disable()  # Most commands exit too soon to need garbage collection. --watch enables it again.
    logging.basicConfig(format="sandberth: %(message)s", level=logging.WARNING)

    async def asking(client: Client) -> T:
        snapshot = ClusterSnapshot(client, operator_namespace, seed=seed)
        answer = await question(snapshot)
        for problem in snapshot.flag_problems:
            typer.echo(f"sandberth: {one_line(problem)}", err=True)
        return answer

    return ask(kubeconfig, context, asking)
