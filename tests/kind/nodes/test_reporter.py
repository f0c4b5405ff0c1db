"""Tests the per-node reporter on real kubelets: its totals, measured usage, resource use and permissions."""

import json
import time
from collections.abc import Iterator
from typing import Any

import pytest

from sandberth.control.cache import accounting
from sandberth.control.cache.cluster import State
from sandberth.control.cache.eventhandlers import EventHandlers
from sandberth.control.settings import Settings
from sandberth.control.telemetry.metrics import Metrics
from sandberth.core.quantity import cpu_millicores, whole_bytes
from sandberth.core.usage.profiles import CPU
from sandberth.kube import names
from sandberth.kube.resources.nodecapacity import StoredReport
from sandberth.kube.resources.poddecoding import convert_pod
from tests.kind.driver import BUSY_LOOP, IMAGE, SLEEPING, ClusterDriver, Object, a_sandbox
from tests.kind.resources import TOLERANT, a_container, a_pod, a_templated_sandbox

SELECTOR = "app.kubernetes.io/name=sandberth-reporter"
INTERVAL_SECONDS = 20.0
TICKS_PER_SECOND = 100
MIB = 2**20


def report_of(cluster: ClusterDriver, node: str) -> StoredReport:
    capacity = cluster.get(names.NODECAPACITY_KIND, node)
    assert capacity is not None
    return StoredReport.model_validate(capacity["status"]["report"])


def newer_report(cluster: ClusterDriver, node: str, than: StoredReport, count: int = 1) -> StoredReport:
    """Wait for `count` further periodic reports, and return the newest."""
    wanted = (than.epoch, than.sequence + count)
    seconds = (count + 2) * INTERVAL_SECONDS
    cluster.wait(lambda: report_of(cluster, node).version >= wanted, f"{count} more reports of {node}", seconds)
    return report_of(cluster, node)


def reporter_on(cluster: ClusterDriver, node: str) -> Object:
    """Return the reporter's Pod on a node."""
    pods = [
        pod
        for pod in cluster.list("Pod", names.NAMESPACE)
        if pod["metadata"].get("labels", {}).get("app.kubernetes.io/name") == "sandberth-reporter"
        and pod["spec"].get("nodeName") == node
        and "deletionTimestamp" not in pod["metadata"]
    ]
    assert len(pods) == 1, [pod["metadata"]["name"] for pod in pods]
    return pods[0]


def in_reporter(cluster: ClusterDriver, node: str, *command: str, check: bool = True) -> str:
    name: str = reporter_on(cluster, node)["metadata"]["name"]
    return cluster.exec(name, *command, namespace=names.NAMESPACE, check=check)


def report_now(cluster: ClusterDriver, node: str) -> StoredReport:
    """Trigger a report from the node and return it."""
    before = report_of(cluster, node)
    in_reporter(cluster, node, "sh", "-c", "kill -USR1 1")
    cluster.wait(lambda: report_of(cluster, node).version > before.version, f"a report of {node}", 60)
    return report_of(cluster, node)


def pods_on(cluster: ClusterDriver, node: str) -> list[Object]:
    """Return the node's Pods that have not ended, according to the API server."""
    return [
        pod
        for pod in cluster.list("Pod")
        if pod["spec"].get("nodeName") == node and pod["status"].get("phase") not in {"Succeeded", "Failed"}
    ]


def described(cluster: ClusterDriver, node: str) -> tuple[int, int]:
    """Return the requests of CPU and memory that `kubectl describe node` shows."""
    text = cluster.kubectl("describe", "node", node).stdout.partition("Allocated resources:")[2]
    rows = {words[0]: words[1] for words in map(str.split, text.splitlines()) if len(words) > 1}
    return cpu_millicores(rows["cpu"]), whole_bytes(rows["memory"])


def requested(report: StoredReport) -> tuple[int, int]:
    assert report.requested is not None
    return cpu_millicores(report.requested.cpu), whole_bytes(report.requested.memory)


def used_millicores(report: StoredReport) -> int:
    """Return 0 while a kubelet that has just started has no rate."""
    return 0 if report.used is None else cpu_millicores(report.used.cpu)


@pytest.mark.smoke
def test_every_node_has_a_complete_report_with_its_allocatable_resources(cluster: ClusterDriver) -> None:
    for node in [cluster.control_plane, *cluster.workers]:
        report = report_of(cluster, node)
        found = cluster.get("Node", node)
        assert found is not None
        allocatable = found["status"]["allocatable"]

        assert report.node_uid == found["metadata"]["uid"]
        assert report.complete
        assert report.capacity is not None
        assert cpu_millicores(report.capacity.cpu) == cpu_millicores(allocatable["cpu"])
        assert whole_bytes(report.capacity.memory) == whole_bytes(allocatable["memory"])


def test_reporter_verifies_the_tls_certificate_of_the_kubelet(cluster: ClusterDriver) -> None:
    log = cluster.kubectl("logs", "--namespace", names.NAMESPACE, f"--selector={SELECTOR}", "--tail=-1").stdout

    assert "Reporting node" in log
    assert "not verified" not in log


# --- Reported resource totals ---


@pytest.fixture
def node_with_mixed_pods(cluster: ClusterDriver, namespace: str, reserved_node: str) -> Iterator[str]:
    """Start Pods of many kinds on one node, wait until they settle, and return the node."""
    node = reserved_node
    runtime_class = f"heavy-{namespace}"

    def container(name: str, command: tuple[str, ...] = SLEEPING, **fields: Any) -> Object:
        return {"name": name, "image": IMAGE, "imagePullPolicy": "Never", "command": list(command), **fields}

    def pod(name: str, *containers: Object, **fields: Any) -> Object:
        spec = {"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": list(containers), **fields}
        return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}

    def asking(cpu: Any = None, memory: Any = None, kind: str = "requests") -> Object:
        amounts = {"cpu": cpu, "memory": memory}
        return {kind: {key: value for key, value in amounts.items() if value is not None}}

    template = pod("ds", container("main", resources=asking("17m", "33Mi")), **TOLERANT)
    del template["spec"]["nodeName"]
    template["spec"]["nodeSelector"] = {"kubernetes.io/hostname": node}
    first = container("first", ("true",), resources=asking("300m", "10Mi"))
    sidecar = container("side", resources=asking("21m", "7M"), restartPolicy="Always")
    late = container("late", ("true",), resources=asking("100m", "100Mi"))
    cluster.apply(
        [
            {
                "apiVersion": "node.k8s.io/v1",
                "kind": "RuntimeClass",
                "metadata": {"name": runtime_class},
                "handler": "runc",
                "overhead": {"podFixed": {"cpu": "30m", "memory": 12_345_678}},
            },
            {
                "apiVersion": "apps/v1",
                "kind": "DaemonSet",
                "metadata": {"name": "ds"},
                "spec": {
                    "selector": {"matchLabels": {"app": "ds"}},
                    "template": {"metadata": {"labels": {"app": "ds"}}, "spec": template["spec"]},
                },
            },
            pod(
                "sidecar",
                container("main", resources=asking("55m", "44Mi", "limits")),
                container("second", resources=asking("1m")),
                initContainers=[first, sidecar, late],
            ),
            pod("heavy", container("main", resources=asking(0.0123, 1_234_567)), runtimeClassName=runtime_class),
            pod("besteffort", container("main")),
            pod("ended", container("main", ("true",), resources=asking("200m", "64Mi")), restartPolicy="Never"),
            pod("refused", container("main", resources=asking("500", "64Mi")), restartPolicy="Never"),
            a_templated_sandbox(
                "box",
                a_container(requests={"cpu": "50m", "memory": "32Mi"}),
                fields={"nodeSelector": {"kubernetes.io/hostname": node}, **TOLERANT},
            ),
        ],
        namespace,
    )
    phases = {"sidecar": "Running", "heavy": "Running", "besteffort": "Running", "ended": "Succeeded"}
    phases |= {"refused": "Failed", "box": "Running"}

    def settled() -> bool:
        found = {pod["metadata"]["name"]: pod["status"].get("phase") for pod in cluster.list("Pod", namespace)}
        on_this_node = any(
            pod["metadata"]["name"].startswith("ds-") and pod["status"].get("phase") == "Running"
            for pod in pods_on(cluster, node)
        )
        return on_this_node and all(found.get(name) == phase for name, phase in phases.items())

    cluster.wait(settled, "all sorts of pods", 180, namespace)
    yield node
    cluster.kubectl("delete", "runtimeclass", runtime_class)


def test_reported_requests_match_kubectl_describe_node_exactly(
    cluster: ClusterDriver, namespace: str, node_with_mixed_pods: str
) -> None:
    node = node_with_mixed_pods
    refused = cluster.get("Pod", "refused", namespace)

    report = report_now(cluster, node)

    assert refused is not None
    assert refused["status"]["reason"] == "OutOfcpu"
    assert requested(report) == described(cluster, node)
    assert requested(report)[0] >= 17 + 321 + 43
    assert report.pods == len(pods_on(cluster, node))
    sandbox = cluster.get(names.SANDBOX_KIND, "box", namespace)
    assert sandbox is not None
    assert f"{sandbox['metadata']['uid']}.1 50 {32 * MIB}" in report.sandboxes


def test_node_report_counts_each_static_pod_once(cluster: ClusterDriver, reserved_node: str) -> None:
    pods = pods_on(cluster, reserved_node)
    static = [pod for pod in pods if "kubernetes.io/config.mirror" in pod["metadata"].get("annotations", {})]

    report = report_now(cluster, reserved_node)

    assert len(static) >= 4  # The static Pods are etcd, the API server, the controller manager and the scheduler.
    assert report.pods == len(pods)
    assert requested(report) == described(cluster, reserved_node)


# --- Running containers and measured usage ---


def test_node_report_lists_a_sandbox_whose_pod_was_force_deleted_until_its_containers_stop(
    cluster: ClusterDriver, namespace: str, reserved_node: str
) -> None:
    mark = f"mark_{namespace.replace('-', '_')}"
    program = a_container(command=("sh", "-c", f"{mark}=1; sleep 9999 & wait"))
    placement = {"preferredNode": reserved_node}
    cluster.apply(
        a_templated_sandbox("box", program, fields=TOLERANT, placement=placement, recovery="Never"), namespace
    )
    node = cluster.wait_for_phase("box", namespace=namespace)["status"]["nodeName"]
    assert node == reserved_node
    attempt = (cluster.get("Pod", "box", namespace) or {})["metadata"]["labels"][names.ATTEMPT_LABEL]

    def counts() -> bool:
        return any(line.startswith(f"{attempt} ") for line in report_now(cluster, node).sandboxes)

    assert counts()
    # Pause the Pod's containerd shim, so that its containers cannot be stopped.
    shim = cluster.on_node(node, "bash", "-c", f"ps -o ppid= -p $(pgrep -o -x -f 'sh -c {mark}=1.*')").stdout.strip()
    cluster.on_node(node, "kill", "-STOP", shim)
    try:
        cluster.kubectl("delete", "pod", "box", "--force", "--grace-period=0", "--namespace", namespace)
        assert cluster.get("Pod", "box", namespace) is None
        assert counts(), "the report must list a Pod that only the kubelet knows"
        assert counts()
    finally:
        cluster.on_node(node, "kill", "-CONT", shim)
    cluster.wait(lambda: not counts(), "the report no longer lists the Sandbox", 120)


@pytest.mark.alone
def test_node_report_shows_the_cpu_usage_of_a_busy_sandbox_within_two_intervals(
    cluster: ClusterDriver, namespace: str
) -> None:
    cluster.apply(a_sandbox("burner", cpu="600m", command=BUSY_LOOP), namespace)
    node = cluster.wait_for_phase("burner", namespace=namespace)["status"]["nodeName"]

    # Trigger node reports, because a periodic report can take two intervals to show the CPU usage.
    cluster.wait(
        lambda: used_millicores(report_now(cluster, node)) >= 400, "a report of the usage", 2 * INTERVAL_SECONDS
    )
    cluster.wait(
        lambda: any(used >= 200 for used in (report_now(cluster, node).sandbox_cpu or {}).values()),
        "a report of the Sandbox's own usage",
        2 * INTERVAL_SECONDS,
    )


@pytest.mark.alone
def test_busy_pod_of_the_optional_scheduler_has_its_own_usage_and_stops_counting_when_it_ends(cluster, namespace):
    node = cluster.workers[0]
    container = a_container() | {"command": list(BUSY_LOOP), "resources": {"limits": {"cpu": "600m"}}}
    pod = a_pod("burner", node, container, schedulerName=names.SCHEDULER_NAME, terminationGracePeriodSeconds=1)
    cluster.apply(pod, namespace)
    uid = cluster.get("Pod", "burner", namespace)["metadata"]["uid"]

    def report_with_its_usage():
        report = report_now(cluster, node)
        return report if (report.pod_cpu or {}).get(uid, 0) >= 200 and used_millicores(report) >= 400 else None

    report = cluster.wait(report_with_its_usage, "a report of the Pod's own usage", 4 * INTERVAL_SECONDS)
    assert report.pod_memory[uid] > 0
    assert report.system_cpu is not None
    assert uid not in report.sandbox_cpu

    # The operator publishes no forecast, so its code gets the real Pod and report here.
    state = State(Settings(), None, Metrics())
    EventHandlers(state).connect()
    state.stores.observe_node(cluster.get("Node", node))
    running = convert_pod(cluster.get("Pod", "burner", namespace))
    state.stores.pods.observe(running)
    state.fleet.accept_report(accounting.report_of(node, report), state.now_s())
    usage = state.fleet.by_name(node).usage
    before = usage.forecast(CPU, state.now_s())
    cluster.kubectl("delete", "pod", "burner", "--namespace", namespace)
    state.stores.pods.observe(running, deleted=True)

    assert usage.forecast(CPU, state.now_s()).measured <= before.measured - 150
    cluster.wait(lambda: uid not in (report_now(cluster, node).pod_cpu or {}), "a report without the Pod")


# --- The reporter's permissions ---

TRY_TO_WRITE = """
import asyncio, json, sys
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.kubeconfig import cluster_access
from sandberth.kube.api.paths import MERGE_PATCH, capacity_path
from sandberth.reporter.connection import Connection

async def main():
    node, status = sys.argv[1], json.loads(sys.argv[2])
    connection = Connection(cluster_access(None), 10)
    if not status:
        content = json.loads(await connection.request("GET", capacity_path(node)))
        status = {"report": content["status"]["report"]}
    try:
        await connection.request("PATCH", capacity_path(node, "status"), {"status": status}, MERGE_PATCH)
        print("written")
    except ApiError as error:
        print(error)

asyncio.run(main())
"""


def try_to_write(cluster: ClusterDriver, reporter: str, node: str, status: Object | None = None) -> str:
    """Patch a NodeCapacity's status with a reporter's token, and return the outcome. The default patch is a report."""
    return in_reporter(cluster, reporter, "python3", "-P", "-c", TRY_TO_WRITE, node, json.dumps(status or {}))


def test_reporter_token_cannot_write_the_report_of_another_node(cluster: ClusterDriver) -> None:
    own = cluster.workers[0]
    other = cluster.workers[1]

    assert f'this token belongs to node "{own}", not to {other}' in try_to_write(cluster, own, other)
    assert try_to_write(cluster, own, own) == "written\n"


def test_reporter_token_cannot_write_status_fields_other_than_the_report(cluster: ClusterDriver) -> None:
    own = cluster.workers[0]
    view = {"view": {"accounted": {"cpu": "1", "memory": "1"}}}

    assert "not status.view" in try_to_write(cluster, own, own, view)
    assert "not status.conditions" in try_to_write(cluster, own, own, {"conditions": []})


@pytest.mark.alone  # After the restart, CoreDNS on this node is not ready for some seconds, so DNS fails for all Pods.
def test_node_reports_still_count_all_pods_while_the_kubelet_restarts(
    cluster: ClusterDriver, reserved_node: str
) -> None:
    node = reserved_node
    before = report_now(cluster, node)
    seen = []

    cluster.on_node(node, "systemctl", "restart", "kubelet")
    for _ in range(40):
        cluster.on_node(node, "pkill", "-USR1", "-f", "sandberth.reporter.kubelet_process", check=False)
        seen.append(report_of(cluster, node))
        time.sleep(0.2)

    cluster.wait(lambda: report_of(cluster, node).version > seen[0].version, "reports after the restart", 60)
    cluster.kubectl("rollout", "status", "deployment/coredns", "--namespace=kube-system", "--timeout=90s")
    assert {report.pods for report in seen} == {before.pods}
    assert {requested(report) for report in seen} == {requested(before)}


# --- The reporter's own CPU and memory use ---


def cpu_ticks(cluster: ClusterDriver, node: str) -> int:
    fields = in_reporter(cluster, node, "cat", "/proc/1/stat").rpartition(")")[2].split()
    return int(fields[11]) + int(fields[12])


def test_reporter_stays_within_its_cpu_and_memory_budget(cluster: ClusterDriver, reserved_node: str) -> None:
    nodes = [cluster.control_plane, *cluster.workers]
    begin = {node: (report_of(cluster, node), cpu_ticks(cluster, node), time.monotonic()) for node in nodes}

    for node in nodes:
        report, ticks, since = begin[node]
        newer_report(cluster, node, report, 3)
        millicores = (cpu_ticks(cluster, node) - ticks) / TICKS_PER_SECOND / (time.monotonic() - since) * 1000
        peak = in_reporter(cluster, node, "grep", "VmHWM", "/proc/1/status").split()[1]
        assert millicores <= 10
        assert int(peak) <= 40 * 1024
