"""The process that reports all nodes, using the Pods in the API server instead of the kubelets."""

import logging
import sys
from pathlib import Path
from typing import NoReturn

from sandberth.kube import eventloop
from sandberth.kube.api.client import Client
from sandberth.kube.api.kubeconfig import cluster_access
from sandberth.reporter.api_source import ApiReporter
from sandberth.reporter.process import run_until_stopped, set_up_logging
from sandberth.reporter.settings import ReporterSettings


def run_process(settings: ReporterSettings, *, kubeconfig: Path | None, host: str, port: int) -> NoReturn:
    """Report until SIGTERM or SIGINT, then exit with code 0."""
    set_up_logging()
    logging.getLogger("aiohttp").setLevel(logging.WARNING)
    sys.exit(eventloop.run(_run(settings, kubeconfig, host, port)))


async def _run(settings: ReporterSettings, kubeconfig: Path | None, host: str, port: int) -> int:
    async with Client(cluster_access(kubeconfig)) as client:
        return await run_until_stopped(ApiReporter(client, settings), host, port)
