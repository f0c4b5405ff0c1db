"""Runs the demo: starts a local cluster, runs one burst per accounting mode, and removes the cluster."""

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial

from sandberth.core.wording import counted
from sandberth.kube.api.client import Client
from sandberth.kube.api.kubeconfig import cluster_access
from sandberth.kube.api.paths import sandbox_path
from sandberth.lab.cluster import services
from sandberth.lab.cluster.display import Display
from sandberth.lab.cluster.errors import ClusterError
from sandberth.lab.cluster.interrupts import run_cancellable, run_with_cleanup
from sandberth.lab.cluster.local import LocalCluster
from sandberth.lab.cluster.places import clusters_directory, is_locked, locked
from sandberth.lab.demo import burst
from sandberth.lab.demo.localcluster import refresh_reports, report_usage, start_cluster
from sandberth.lab.demo.parameters import SETTINGS, Parameters
from sandberth.lab.demo.statistics import Outcome, failures

Show = Callable[[Outcome], None]


def run_bursts(parameters: Parameters, display: Display, show: Show) -> tuple[list[Outcome], list[str]]:
    """Run the demo and return the outcomes and failures. `show` is called after each burst.

    An existing cluster of the same name is replaced. With `keep` the new one stays, with the last setting's Sandboxes.
    Otherwise it is removed, also on errors and Ctrl-C. Logs are kept after a failure. Raises ClusterError or an API
    error.
    """
    lock = clusters_directory() / f".{parameters.bed}.demo.lock"
    if is_locked(lock):
        raise ClusterError(f"another demo is running in cluster {parameters.bed}")
    cluster = LocalCluster(parameters.bed)
    wrong: list[str] = []

    def run(cleanup: ExitStack) -> list[Outcome]:
        cluster.down_on(cleanup, display, lambda: bool(wrong))
        if cluster.directory.exists():
            with display.step(f"removing cluster {cluster.name} of an earlier run"):
                cluster.down()
        outcomes = list(_run_all(parameters, display, show))
        if parameters.check:
            wrong.extend(failures(outcomes))
        if parameters.keep:
            with display.step("switching the reporter to report requests as usage"):
                report_usage(cluster, parameters)
            cleanup.pop_all()
        return outcomes

    with locked(lock):
        try:
            return run_with_cleanup(run), wrong
        finally:
            lock.unlink(missing_ok=True)


def _run_all(parameters: Parameters, display: Display, show: Show) -> Iterator[Outcome]:
    cluster = start_cluster(parameters, display)
    for position, setting in enumerate(parameters.settings):
        with display.step(f"{setting}: setting the flags and refreshing all reports"):
            services.set_flags(cluster, SETTINGS[setting])
            refresh_reports(cluster)
        outcome = run_cancellable(partial(_burst, cluster, parameters, setting, display))
        show(outcome)
        yield outcome
        if position + 1 < len(parameters.settings):
            run_cancellable(partial(_clear, cluster, setting, display))


async def _burst(cluster: LocalCluster, parameters: Parameters, setting: str, display: Display) -> Outcome:
    async with Client(cluster_access(cluster.kubeconfig)) as client:
        began = time.monotonic()
        label = (
            f"{setting}: applying {counted(parameters.count, 'Sandbox', 'Sandboxes')}, {parameters.rate:g} per second"
        )
        with display.count(label, parameters.count) as advance:
            late = await burst.apply_all(client, parameters, advance)
        with display.count(f"{setting}: waiting until all are Running", parameters.count) as advance:
            await burst.wait_until_running(client, parameters.count, advance)
        seconds = time.monotonic() - began
        found = await burst.count_all(client)
    # Comparing lengths first sorts node-2 before node-10.
    nodes = sorted(found.counts, key=lambda name: (len(name), name))
    return Outcome(
        setting=setting,
        nodes=tuple(nodes),
        counts=tuple(found.counts[node] for node in nodes),
        allocated_fractions=tuple(found.allocated_fractions[node] for node in nodes),
        asked=parameters.count,
        running=found.running,
        seconds=seconds,
        applied_late_seconds=late,
        faults=found.faults,
    )


async def _clear(cluster: LocalCluster, setting: str, display: Display) -> None:
    async with Client(cluster_access(cluster.kubeconfig)) as client:
        total = len(await burst.listed(client, sandbox_path(burst.NAMESPACE)))
        with display.count(f"{setting}: deleting them", total) as advance:
            gone = await burst.delete_all(client, advance)
    if not gone:
        raise ClusterError(f"the Sandboxes of setting {setting} are not gone two minutes after their deletion")
