"""Sets up the demo's cluster with background Pods and Sandberth, and triggers reports."""

import random
from collections.abc import Callable
from typing import Any

from sandberth.core.quantity import format_cpu
from sandberth.kube import names
from sandberth.lab.cluster import services
from sandberth.lab.cluster.display import Display
from sandberth.lab.cluster.errors import ClusterApiError, ClusterError
from sandberth.lab.cluster.local import LocalCluster
from sandberth.lab.cluster.polling import wait_until
from sandberth.lab.demo.burst import NAMESPACE
from sandberth.lab.demo.parameters import Parameters

FOREIGN_NAMESPACE = "demo-others"
_TIMEOUT_SECONDS = 60.0
_LATE = "not every node has a new report"
_CAPACITIES = f"/apis/{names.API_VERSION}/{names.NODECAPACITIES}"


def start_cluster(parameters: Parameters, display: Display) -> LocalCluster:
    """Start a local cluster with Sandberth and background Pods. After an error, the caller must remove it."""
    cluster = LocalCluster.up(
        parameters.bed, nodes=parameters.nodes, node_cpu=parameters.node_cpu, audit=False, progress=display
    )
    with display.step("installing Sandberth, and one foreign pod on each node"):
        services.install(cluster)
        for namespace in (NAMESPACE, FOREIGN_NAMESPACE):
            _make_namespace(cluster, namespace)
        _make_foreign_pods(cluster, parameters)
    with display.step("starting the operator and the reporter"):
        services.start_operator(cluster, "--seed", str(parameters.seed))
        services.start_reporter(cluster, interval=f"{parameters.interval_seconds:g}s", usage="none")
        services.wait_until_reported(cluster)
    return cluster


def report_usage(cluster: LocalCluster, parameters: Parameters) -> None:
    """Restart the reporter so that it reports Pod requests as usage, for users who keep the demo's cluster."""
    services.stop(cluster, services.REPORTER)
    services.start_reporter(cluster, interval=f"{parameters.interval_seconds:g}s", usage="requests")


def foreign_sizes(parameters: Parameters) -> list[int]:
    """Return the CPU request in millicores of each node's background Pod, drawn at random up to the maximum."""
    rng = random.Random(parameters.seed)
    return [rng.randint(0, parameters.foreign_millicores) for _ in range(parameters.nodes)]


def refresh_reports(cluster: LocalCluster) -> None:
    """Trigger reports until no node lists a Sandbox, and wait until the operator has applied them."""
    with cluster.api() as api:

        def reports() -> dict[str, dict[str, Any]]:
            items = api.get(_CAPACITIES)["items"]
            return {each["metadata"]["name"]: each.get("status", {}).get("report", {}) for each in items}

        def renewed() -> bool:
            before, taken = reports(), _reports_taken(cluster)
            services.report_now(cluster)
            _wait(lambda: all(_version(after) > _version(before[name]) for name, after in reports().items()), _LATE)
            _wait(lambda: _reports_taken(cluster) >= taken + len(before), "the operator has not applied the reports")
            return not any(report["sandboxes"] for report in reports().values())

        # Repeat until the reports are empty, because the reporter's Pod cache may still hold the last deleted Pods.
        _wait(renewed, "the reports still list Sandboxes")


def _version(report: dict[str, Any]) -> tuple[int, int]:
    return (report.get("epoch", 0), report.get("sequence", 0))


def _reports_taken(cluster: LocalCluster) -> int:
    prefix = 'sandberth_reports_total{outcome="taken"} '
    lines = services.metrics(cluster).splitlines()
    return next((int(float(line.removeprefix(prefix))) for line in lines if line.startswith(prefix)), 0)


def _make_namespace(cluster: LocalCluster, name: str) -> None:
    """Create a namespace, and wait for its default service account, which Pods need."""
    with cluster.api() as api:
        api.post("/api/v1/namespaces", {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})

        def has_account() -> bool:
            try:
                api.get(f"/api/v1/namespaces/{name}/serviceaccounts/default")
            except ClusterApiError as error:
                if error.status == 404:
                    return False
                raise
            return True

        _wait(has_account, f"namespace {name} has no default service account")


def _make_foreign_pods(cluster: LocalCluster, parameters: Parameters) -> None:
    pods = f"/api/v1/namespaces/{FOREIGN_NAMESPACE}/pods"
    with cluster.api() as api:
        for number, millicores in enumerate(foreign_sizes(parameters)):
            container = {"name": "main", "image": "foreign", "resources": {"requests": {"cpu": format_cpu(millicores)}}}
            pod = {
                "apiVersion": "v1",
                "kind": "Pod",
                "metadata": {"name": f"other-{number}"},
                "spec": {
                    "nodeName": f"node-{number}",
                    "automountServiceAccountToken": False,
                    "containers": [container],
                },
            }
            api.post(pods, pod)
        _wait(
            lambda: all(pod["status"]["phase"] == "Running" for pod in api.get(pods)["items"]),
            "the foreign pods do not run",
        )


def _wait(condition: Callable[[], bool], problem: str) -> None:
    if not wait_until(condition, _TIMEOUT_SECONDS):
        raise ClusterError(f"{problem} after {_TIMEOUT_SECONDS:.0f} s")
