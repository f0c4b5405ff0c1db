"""Tests the local cluster, with two clusters side by side on one machine."""

import json
import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from sandberth.lab.cluster import controlplane, running
from sandberth.lab.cluster.errors import ClusterApiError, ProgramFailedError
from sandberth.lab.cluster.local import LocalCluster, service_account_kubeconfig
from sandberth.lab.cluster.nodes import is_usable
from sandberth.lab.cluster.ports import HeldPorts
from sandberth.lab.cluster.state import ClusterState
from tests.integration.support.harness import wait_for

pytestmark = pytest.mark.integration

EXIT = "kwok.sandberth.test/exit"
EXIT_AFTER = "kwok.sandberth.test/exit-after"
FAIL_REASON = "kwok.sandberth.test/fail-reason"
PENDING = "kwok.sandberth.test/pending"
TERMINATE_AFTER = "kwok.sandberth.test/terminate-after"
READY = "kwok.sandberth.test/ready"
PODS = "/api/v1/namespaces/default/pods"


class RecordedProgress:
    """Records the progress messages that a user would see."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    def say(self, line: str) -> None:
        self.lines.append(line)

    def step(self, label: str) -> Any:
        self.lines.append(label)
        return nullcontext()


@pytest.fixture(scope="module")
def local_clusters() -> Iterator[tuple[LocalCluster, LocalCluster]]:
    names = [f"test-{os.getpid()}-{suffix}" for suffix in ("a", "b")]
    try:
        with ThreadPoolExecutor() as pool:
            first = pool.submit(LocalCluster.up, names[0], nodes=3, scheduler=True)
            second = pool.submit(LocalCluster.up, names[1], nodes=1, node_cpu="4", node_memory="8Gi", node_pods=7)
            started = (first.result(), second.result())
        yield started
    finally:
        for name in names:
            LocalCluster(name).down()


@pytest.fixture
def local_cluster(local_clusters: tuple[LocalCluster, LocalCluster]) -> LocalCluster:
    return local_clusters[0]


@pytest.fixture
def spare_name() -> Iterator[str]:
    """A name for a local cluster that the test creates. The cluster is removed afterwards."""
    name = f"test-{os.getpid()}-spare"
    yield name
    LocalCluster(name).down()


def a_pod(name: str, node: str | None = "node-0", **annotations: str) -> dict[str, Any]:
    spec: dict[str, Any] = {
        "containers": [{"name": "main", "image": "nothing", "resources": {"requests": {"cpu": "1"}}}]
    }
    if node:
        spec["nodeName"] = node
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "annotations": annotations}, "spec": spec}


def create_pod(local_cluster: LocalCluster, pod: dict[str, Any]) -> None:
    with local_cluster.api() as api:
        api.post(PODS, pod)


def read(local_cluster: LocalCluster, path: str) -> Any:
    """Return the object at this path, or None if it does not exist."""
    try:
        with local_cluster.api() as api:
            return api.get(path)
    except ClusterApiError as error:
        if error.status == 404:
            return None
        raise


def pod_status(local_cluster: LocalCluster, name: str) -> dict[str, Any]:
    status: dict[str, Any] = read(local_cluster, f"{PODS}/{name}")["status"]
    return status


def reaches_phase(local_cluster: LocalCluster, name: str, phase: str) -> dict[str, Any]:
    def ask() -> dict[str, Any] | None:
        status = pod_status(local_cluster, name)
        return status if status["phase"] == phase else None

    reached: dict[str, Any] = wait_for(ask, 60)
    return reached


def kubectl(local_cluster: LocalCluster, kubeconfig: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [str(local_cluster.kubectl), f"--kubeconfig={kubeconfig}", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)


def processes_naming(directory: Path) -> list[str]:
    found = []
    for entry in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            command = entry.read_bytes()
        except OSError:
            continue
        if os.fsencode(f"{directory}/") in command:
            found.append(command.replace(b"\0", b" ").decode())
    return found


def target_of(link: Path) -> str:
    """Return the target of a file descriptor, or "" if it has been closed in the meantime."""
    try:
        return str(link.readlink())
    except FileNotFoundError:
        return ""


def test_two_local_clusters_started_at_once_share_no_port(local_clusters: tuple[LocalCluster, LocalCluster]) -> None:
    states = [ClusterState.read(local_cluster.directory / "state.json") for local_cluster in local_clusters]

    ports = [port for state in states if state for port in state.ports.values()]
    assert len(ports) == len(set(ports)) == 6
    wait_for(lambda: all(local_cluster.healthy() for local_cluster in local_clusters), 60)


def test_local_cluster_nodes_are_ready_untainted_and_have_the_requested_size(
    local_clusters: tuple[LocalCluster, LocalCluster],
) -> None:
    many, few = (read(local_cluster, "/api/v1/nodes")["items"] for local_cluster in local_clusters)

    assert [node["metadata"]["name"] for node in many] == ["node-0", "node-1", "node-2"]
    assert len(few) == 1
    assert all(is_usable(node) and "taints" not in node["spec"] for node in (*many, *few))
    assert few[0]["status"]["allocatable"] == {"cpu": "4", "memory": "8Gi", "pods": "7", "ephemeral-storage": "1Ti"}
    assert few[0]["status"]["capacity"] == few[0]["status"]["allocatable"]


def test_local_cluster_processes_listen_only_on_loopback(local_cluster: LocalCluster) -> None:
    descriptors = (link for pid in local_cluster.pids.values() for link in Path(f"/proc/{pid}/fd").iterdir())
    sockets = {target for target in map(target_of, descriptors) if target.startswith("socket:")}
    listening = set()
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        for line in Path(table).read_text().splitlines()[1:]:
            fields = line.split()
            if fields[3] == "0A" and f"socket:[{fields[9]}]" in sockets:
                listening.add(fields[1].split(":")[0])

    assert listening == {"0100007F"}


def test_local_cluster_runs_a_pod_with_a_node_name(local_cluster: LocalCluster) -> None:
    create_pod(local_cluster, a_pod("runs"))

    status = reaches_phase(local_cluster, "runs", "Running")
    assert status["podIP"]
    assert status["containerStatuses"][0]["state"].keys() == {"running"}
    assert {each["type"] for each in status["conditions"] if each["status"] == "True"} >= {"Ready", "PodScheduled"}


def test_local_cluster_scheduler_binds_a_pod_without_a_node_name(local_cluster: LocalCluster) -> None:
    create_pod(local_cluster, a_pod("scheduled", node=None))

    reaches_phase(local_cluster, "scheduled", "Running")


@pytest.mark.parametrize(("code", "phase"), [("0", "Succeeded"), ("3", "Failed")])
def test_simulated_pod_exits_with_the_code_in_its_annotation(
    local_cluster: LocalCluster, code: str, phase: str
) -> None:
    create_pod(local_cluster, a_pod(f"exits-{code}", **{EXIT: code, EXIT_AFTER: "100ms"}))

    status = reaches_phase(local_cluster, f"exits-{code}", phase)
    assert status["containerStatuses"][0]["state"]["terminated"]["exitCode"] == int(code)


def test_simulated_pod_with_a_fail_reason_annotation_fails_without_running(local_cluster: LocalCluster) -> None:
    create_pod(local_cluster, a_pod("refused", **{FAIL_REASON: "OutOfcpu"}))

    status = reaches_phase(local_cluster, "refused", "Failed")
    assert status["reason"] == "OutOfcpu"
    assert "podIP" not in status
    assert "containerStatuses" not in status


def test_simulated_pod_with_the_pending_annotation_stays_pending(local_cluster: LocalCluster) -> None:
    create_pod(local_cluster, a_pod("pending", **{PENDING: "true"}))
    create_pod(local_cluster, a_pod("after-pending"))
    reaches_phase(local_cluster, "after-pending", "Running")

    assert pod_status(local_cluster, "pending")["phase"] == "Pending"


def test_deletion_of_a_simulated_pod_takes_as_long_as_its_annotation_says(local_cluster: LocalCluster) -> None:
    create_pod(local_cluster, a_pod("slow", **{TERMINATE_AFTER: "6s"}))
    create_pod(local_cluster, a_pod("quick"))
    for name in ("slow", "quick"):
        reaches_phase(local_cluster, name, "Running")

    with local_cluster.api() as api:
        api.request("DELETE", f"{PODS}/slow")
        api.request("DELETE", f"{PODS}/quick")

    wait_for(lambda: read(local_cluster, f"{PODS}/quick") is None, 60)
    assert read(local_cluster, f"{PODS}/slow")["metadata"]["deletionTimestamp"]
    wait_for(lambda: read(local_cluster, f"{PODS}/slow") is None, 60)


def interrupt_deletion(local_cluster, name):
    """Leave a Pod with a grace period of 0, by denying the second of the two steps in which it is deleted."""
    group = "/apis/admissionregistration.k8s.io/v1"
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["DELETE"]}
    policy = {
        "matchConstraints": {"resourceRules": [rule | {"resourceNames": [name]}]},
        "matchConditions": [{"name": "test", "expression": "request.userInfo.username != 'kwok'"}],
        # Dry runs are denied too, to show when the policy is in force.
        "validations": [{"expression": "!request.dryRun && !has(oldObject.metadata.deletionTimestamp)"}],
    }
    binding = {"policyName": name, "validationActions": ["Deny"]}
    with local_cluster.api() as api:
        api.post(f"{group}/validatingadmissionpolicies", {"metadata": {"name": name}, "spec": policy})
        api.post(f"{group}/validatingadmissionpolicybindings", {"metadata": {"name": name}, "spec": binding})

    def is_denied(option):
        return "denied" in kubectl(local_cluster, local_cluster.kubeconfig, "delete", "pod", name, option).stderr

    wait_for(lambda: is_denied("--dry-run=server"), 60)
    assert is_denied("--force")


def test_kwok_completes_an_interrupted_deletion_but_spares_new_pods_with_the_names_of_deleted_ones(local_cluster):
    # kwok keeps the timer of a deleted Pod only now and then, so this takes many.
    replaced = {f"replaced-{number}" for number in range(150)}
    with local_cluster.api() as api:
        for name in replaced:
            pod = a_pod(name, "node-2", **{PENDING: "true"})
            api.post(PODS, pod)
            api.request("DELETE", f"{PODS}/{name}?gracePeriodSeconds=0")
            api.post(PODS, pod)
    create_pod(local_cluster, a_pod("interrupted"))

    interrupt_deletion(local_cluster, "interrupted")

    wait_for(lambda: read(local_cluster, f"{PODS}/interrupted") is None, 60, "the last timer has run out")
    existing = {pod["metadata"]["name"] for pod in read(local_cluster, PODS)["items"]}
    assert replaced - existing == set()


def test_node_added_to_the_local_cluster_has_the_requested_labels_and_taints(local_cluster: LocalCluster) -> None:
    taint = {"key": "example.com/special", "value": "yes", "effect": "NoSchedule"}

    local_cluster.add_node("extra", cpu="8", labels={"zone": "b"}, taints=[taint], extended={"example.com/gpu": "2"})

    node = read(local_cluster, "/api/v1/nodes/extra")
    assert node["metadata"]["labels"]["zone"] == "b"
    assert node["spec"]["taints"] == [taint]
    assert node["status"]["allocatable"]["example.com/gpu"] == "2"


def test_annotation_makes_a_simulated_node_not_ready_and_removing_it_makes_the_node_ready_again(
    local_cluster: LocalCluster,
) -> None:
    local_cluster.add_node("fails")
    kubectl(local_cluster, local_cluster.kubeconfig, "annotate", "node", "fails", f"{READY}=Unknown")
    wait_for(lambda: not is_usable(read(local_cluster, "/api/v1/nodes/fails")), 60)

    kubectl(local_cluster, local_cluster.kubeconfig, "annotate", "node", "fails", f"{READY}-")

    wait_for(lambda: is_usable(read(local_cluster, "/api/v1/nodes/fails")), 60)


def test_local_cluster_admin_kubeconfig_has_all_permissions(local_cluster: LocalCluster) -> None:
    answer = kubectl(local_cluster, local_cluster.kubeconfig, "auth", "can-i", "*", "*", "--all-namespaces")

    assert (answer.stdout.strip(), answer.returncode) == ("yes", 0)


def test_local_cluster_enforces_rbac_for_a_service_account_and_records_its_writes_in_the_audit_log(
    local_cluster: LocalCluster, tmp_path: Path
) -> None:
    for arguments in (
        ("create", "namespace", "sandberth-system"),
        ("create", "serviceaccount", "sandberth-operator", "--namespace=sandberth-system"),
        ("create", "role", "maps", "--verb=create,get", "--resource=configmaps", "--namespace=sandberth-system"),
        (
            "create",
            "rolebinding",
            "maps",
            "--role=maps",
            "--serviceaccount=sandberth-system:sandberth-operator",
            "--namespace=sandberth-system",
        ),
    ):
        assert kubectl(local_cluster, local_cluster.kubeconfig, *arguments).returncode == 0

    config = service_account_kubeconfig(local_cluster, "sandberth-system", "sandberth-operator", tmp_path / "operator")

    allowed = kubectl(local_cluster, config, "create", "configmap", "mine")
    denied = kubectl(local_cluster, config, "create", "secret", "generic", "mine")
    assert allowed.returncode == 0, allowed.stderr
    assert "forbidden" in denied.stderr
    wait_for(lambda: '"resource":"secrets"' in local_cluster.audit_log.read_text(), 60)
    logged = [json.loads(line) for line in local_cluster.audit_log.read_text().splitlines()]
    user = "system:serviceaccount:sandberth-system:sandberth-operator"
    events = [event for event in logged if event["user"]["username"] == user]
    assert all(event["verb"] == "delete" for event in logged if event not in events), "of others only deletions"
    assert [(event["verb"], event["objectRef"]["resource"]) for event in events] == [
        ("create", "configmaps"),
        ("create", "secrets"),
    ]


def test_token_request_for_a_missing_service_account_fails_with_404(
    local_cluster: LocalCluster, tmp_path: Path
) -> None:
    with pytest.raises(ClusterApiError) as refused:
        service_account_kubeconfig(local_cluster, "default", "nobody", tmp_path / "config")

    assert refused.value.status == 404


@pytest.mark.parametrize("program", ["kube-apiserver", "etcd"])
def test_restarted_api_server_or_etcd_keeps_its_address_and_data(
    local_clusters: tuple[LocalCluster, LocalCluster], program: str
) -> None:
    local_cluster = local_clusters[1]
    server = local_cluster.server
    name = f"kept-{program}"
    with local_cluster.api() as api:
        api.post("/api/v1/namespaces", {"metadata": {"name": name}})

    local_cluster.stop_program(program)
    stopped = not local_cluster.healthy() and program not in local_cluster.pids
    local_cluster.start_program(program)

    assert stopped
    wait_for(local_cluster.healthy, 60)
    assert local_cluster.server == server
    assert read(local_cluster, f"/api/v1/namespaces/{name}")


def test_cluster_up_reuses_a_healthy_cluster_and_says_how_it_differs_from_the_requested_one(
    local_cluster: LocalCluster,
) -> None:
    progress = RecordedProgress()
    wait_for(local_cluster.healthy, 60)
    pids = local_cluster.pids

    again = LocalCluster.up(local_cluster.name, nodes=50, scheduler=True, progress=progress)

    assert again.pids == pids
    assert any("nodes is 3, not 50" in line for line in progress.lines)
    assert not any("scheduler" in line for line in progress.lines)


def test_cluster_up_restarts_crashed_processes_and_keeps_their_address_and_data(local_clusters) -> None:
    local_cluster = local_clusters[1]
    server = local_cluster.server
    with local_cluster.api() as api:
        api.post("/api/v1/namespaces", {"metadata": {"name": "kept"}})
    for program in ("kwok", "kube-apiserver", "etcd"):
        local_cluster.stop_program(program, crash=True)

    LocalCluster.up(local_cluster.name, nodes=0)

    wait_for(local_cluster.healthy, 60)
    assert local_cluster.server == server
    assert read(local_cluster, "/api/v1/namespaces/kept")


def test_cluster_up_replaces_an_existing_cluster_that_it_cannot_restart(
    spare_name: str,
) -> None:
    local_cluster = LocalCluster.up(spare_name, nodes=0)
    before = set(local_cluster.pids.values())
    local_cluster.stop_program("kwok", crash=True)
    shutil.rmtree(local_cluster.directory / "programs")  # Deleting the cluster's binaries simulates a cleared cache.

    local_cluster = LocalCluster.up(spare_name, nodes=1)

    assert before.isdisjoint(local_cluster.pids.values())
    wait_for(local_cluster.healthy, 60)
    local_cluster.down()
    assert not local_cluster.directory.exists()
    assert processes_naming(local_cluster.directory) == []
    local_cluster.down()


def test_failed_cluster_up_names_the_log_and_leaves_no_process(
    spare_name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    arguments = controlplane.arguments

    def broken(program: str, *rest: Any, **options: Any) -> list[str]:
        flags = arguments(program, *rest, **options)
        return [*flags, "--no-such-flag"] if program == "kube-controller-manager" else flags

    monkeypatch.setattr(running, "arguments", broken)

    with pytest.raises(
        ProgramFailedError, match=r"kube-controller-manager ended .*kube-controller-manager\.log"
    ) as failed:
        LocalCluster.up(spare_name, nodes=1)

    local_cluster = LocalCluster(spare_name)
    assert "no-such-flag" in failed.value.log.read_text()
    assert processes_naming(local_cluster.directory) == []
    assert LocalCluster.find(spare_name) is None


def test_cluster_up_picks_another_port_if_its_port_is_taken_just_before_the_start(
    spare_name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    taken = socket.socket()
    release = HeldPorts.release

    def lose_the_race(held: HeldPorts, *names: str) -> None:
        release(held, *names)
        if names == ("kube-apiserver",) and taken.getsockname()[1] == 0:
            taken.bind(("127.0.0.1", held.numbers["kube-apiserver"]))
            taken.listen()

    monkeypatch.setattr(HeldPorts, "release", lose_the_race)
    with taken:
        local_cluster = LocalCluster.up(spare_name, nodes=1)

        assert not local_cluster.server.endswith(f":{taken.getsockname()[1]}")
        wait_for(local_cluster.healthy, 60)
