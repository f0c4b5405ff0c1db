"""Reports each Sandbox's CPU usage on simulated nodes, as the reporter does only with real kubelets."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event

from sandberth.core.resources import ZERO, Resources
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.kubeconfig import cluster_access
from sandberth.kube.api.paths import capacity_path, pod_path
from sandberth.kube.resources.poddecoding import convert_pod
from sandberth.lab.cluster import services
from sandberth.reporter.snapshot import report_body, take_snapshot

INTERVAL_SECONDS = 20


@contextmanager
def usage_reported(cluster, pod_millicores, background=None):
    """Replace the cluster's reporter. Each running Pod uses `pod_millicores`, and `background` is by node."""
    services.stop(cluster, services.REPORTER)
    stop = Event()

    def report_until_stopped():
        while not stop.is_set():
            asyncio.run(_report_all(cluster, pod_millicores, background or {}))
            stop.wait(INTERVAL_SECONDS)

    with ThreadPoolExecutor() as threads:
        reporting = threads.submit(report_until_stopped)
        try:
            yield
        finally:
            stop.set()
            reporting.result()
            services.start_reporter(cluster)


async def _report_all(cluster, pod_millicores, background):
    async with Client(cluster_access(cluster.kubeconfig)) as client:
        for capacity in (await client.get(capacity_path()))["items"]:
            name = capacity["metadata"]["name"]
            listed = await client.get(pod_path(), {"fieldSelector": f"spec.nodeName={name}"})
            pods = [pod for pod in map(convert_pod, listed["items"]) if not pod.terminal]
            report = _next_report(capacity, pods, pod_millicores, background.get(name, 0))
            await _write(client, name, report)


def _next_report(capacity, pods, pod_millicores, background_millicores):
    last = capacity.get("status", {}).get("report", {})
    running = [pod for pod in pods if pod.phase == "Running"]
    used = Resources(background_millicores + len(running) * pod_millicores, 0)
    node_uid = capacity["metadata"]["ownerReferences"][0]["uid"]
    report = report_body(take_snapshot(pods), node_uid, ZERO, used, interval_seconds=INTERVAL_SECONDS)
    ended = dict.fromkeys(last.get("sandboxCpu", ()))  # In a merge patch, null removes a key.
    report["sandboxCpu"] = ended | {pod.attempt_id: pod_millicores for pod in running if pod.attempt_id}
    return report | {"epoch": last.get("epoch", 1), "sequence": last.get("sequence", 0) + 1}


async def _write(client, name, report):
    try:
        await client.patch(f"{capacity_path(name)}/status", {"status": {"report": report}})
    except ApiError as error:
        if not error.not_found:  # An autoscaler may have removed the node.
            raise
