"""The per-node reporter process: `python -m sandberth.reporter.kubelet_process SETTINGS`.

The CLI execs this process after parsing its options, because typer and pydantic would use 10 MiB on every node. For the
same reason it loads neither aiohttp nor the full object models.
"""

import asyncio
import os
import sys
from random import Random
from typing import NoReturn

import msgspec

from sandberth.core.errors import SandberthError
from sandberth.kube.api.kubeconfig import cluster_access
from sandberth.reporter.cadvisor import wanted_lines
from sandberth.reporter.connection import Connection
from sandberth.reporter.kubelet import Kubelet, kubelet_access
from sandberth.reporter.kubelet_source import KubeletReporter
from sandberth.reporter.process import run_until_stopped, set_up_logging
from sandberth.reporter.settings import KubeletSettings
from sandberth.reporter.shmem import SharedMemory
from sandberth.reporter.writing import ReportApi

_MAX_REQUEST_SECONDS = 10.0
# A request times out after a quarter of the report interval, so one that hangs cannot use up the whole interval.
_REQUESTS_PER_INTERVAL = 4


def become_process(settings: KubeletSettings) -> NoReturn:
    """Replace this process with the reporter, keeping the process ID."""
    text = msgspec.json.encode(settings).decode()
    # Python's -P option keeps files in the working directory from shadowing modules.
    os.execv(sys.executable, [sys.executable, "-P", "-m", "sandberth.reporter.kubelet_process", text])  # noqa: S606


def main() -> NoReturn:
    """Report until SIGTERM or SIGINT and exit with 0. If startup fails, print one line and exit with 1."""
    settings = msgspec.json.decode(sys.argv[1], type=KubeletSettings)
    set_up_logging()
    try:
        sys.exit(asyncio.run(_run(settings)))
    except SandberthError as error:
        sys.exit(f"sandberth: {error}")


async def _run(settings: KubeletSettings) -> int:
    request_seconds = min(_MAX_REQUEST_SECONDS, max(1.0, settings.interval_seconds / _REQUESTS_PER_INTERVAL))
    access = cluster_access(settings.kubeconfig or None)
    if access.impersonation:
        raise SandberthError(
            "the kubeconfig impersonates a user, but a kubelet would ignore that and grant the real user's rights; "
            "use --source api, or a token of that user (`kubectl create token`)"
        )
    api = Connection(access, request_seconds)
    to_kubelet = kubelet_access(settings, access.tokens)
    shared = SharedMemory(Connection(to_kubelet, request_seconds, wanted_lines))
    kubelet = Kubelet(Connection(to_kubelet, request_seconds), pod_uid=settings.pod_uid, shared=shared)
    reporter = KubeletReporter(kubelet, ReportApi(api.request), settings, rng=Random())
    return await run_until_stopped(reporter, settings.metrics_host, settings.metrics_port)


if __name__ == "__main__":
    main()
