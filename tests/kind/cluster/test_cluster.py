"""Tests the kind cluster itself: its nodes, its firewalls, and the guards that keep tests off other clusters."""

import os
import socket
from pathlib import Path

import pytest
import yaml

from sandberth.kube import names
from sandberth.lab.cluster.kind import hostsettings
from tests.kind.driver import ClusterDriver, ForeignClusterError, a_sandbox, own_context

# RFC 5737 reserves this address, so a packet that gets past the firewall reaches nobody.
DOCUMENTATION_ADDRESS = "192.0.2.1"
UNUSED_SERVICE_ADDRESS = "10.96.213.77"
UNUSED_POD_ADDRESS = "10.244.199.3"
TRY = """
import socket, sys, time
began = time.monotonic()
try:
    socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=30)
    print("connected")
except OSError as error:
    print(error.__class__.__name__, time.monotonic() - began < 15)
"""


def test_every_node_is_ready_and_runs_a_kubelet(cluster: ClusterDriver) -> None:
    nodes = cluster.list("Node")

    assert {node["metadata"]["name"] for node in nodes} == {cluster.control_plane, *cluster.workers}
    assert len(cluster.workers) == 2
    for node in nodes:
        ready = {each["type"]: each["status"] for each in node["status"]["conditions"]}["Ready"]
        assert ready == "True"
        assert node["status"]["nodeInfo"]["kubeletVersion"].startswith("v1.")


def test_every_node_has_a_capacity_report_that_carries_the_node_uid(cluster: ClusterDriver) -> None:
    reports = {each["metadata"]["name"]: each["status"]["report"] for each in cluster.list(names.NODECAPACITY_KIND)}

    assert {node["metadata"]["name"]: node["metadata"]["uid"] for node in cluster.list("Node")} == {
        name: report["nodeUID"] for name, report in reports.items()
    }


def test_kind_tests_reject_a_kubeconfig_that_selects_a_context_other_than_their_cluster(
    cluster: ClusterDriver, tmp_path: Path
) -> None:
    foreign = yaml.safe_load(cluster.kind.kubeconfig.read_text())
    foreign["current-context"] = "production"
    other = tmp_path / "kubeconfig"
    other.write_text(yaml.safe_dump(foreign))

    with pytest.raises(ForeignClusterError, match=rf"against {cluster.context} only; .* points at production"):
        own_context(other, cluster.kind.cluster)


def test_kubeconfig_with_a_remote_server_is_rejected_for_the_kind_tests(cluster: ClusterDriver, tmp_path: Path) -> None:
    foreign = yaml.safe_load(cluster.kind.kubeconfig.read_text())
    foreign["clusters"][0]["cluster"]["server"] = "https://192.0.2.1:6443"
    other = tmp_path / "kubeconfig"
    other.write_text(yaml.safe_dump(foreign))

    with pytest.raises(ForeignClusterError, match=f"more than {cluster.context} on this machine"):
        own_context(other, cluster.kind.cluster)


@pytest.mark.parametrize("option", ["--context=other", "--kubeconfig=/tmp/other", "--server=https://192.0.2.1"])
def test_kubectl_wrapper_of_the_kind_tests_rejects_options_that_select_another_cluster(
    cluster: ClusterDriver, option: str
) -> None:
    with pytest.raises(ForeignClusterError, match=f"is bound to {cluster.context}"):
        cluster.kubectl("get", "nodes", option)


def test_kubectl_wrapper_of_the_kind_tests_ignores_the_kubeconfig_environment_variable(
    cluster: ClusterDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KUBECONFIG", "/nonexistent")

    assert cluster.control_plane in cluster.kubectl("get", "nodes", "--output=name").stdout


@pytest.mark.parametrize(
    ("address", "port"), [(DOCUMENTATION_ADDRESS, 443), (UNUSED_SERVICE_ADDRESS, 80), (UNUSED_POD_ADDRESS, 80)]
)
def test_firewall_of_the_test_cluster_rejects_connections_to_the_outside_at_once(
    cluster: ClusterDriver, namespace: str, address: str, port: int
) -> None:
    cluster.apply(a_sandbox(), namespace)
    cluster.wait_for_phase("box", namespace=namespace)

    answer = cluster.exec("box", "python3", "-c", TRY, address, str(port), namespace=namespace).split()

    assert answer[0] in ("ConnectionRefusedError", "OSError")  # OSError means that there is no route to the address.
    assert answer[1] == "True"


def test_connection_to_a_service_without_endpoints_is_refused_at_once(cluster: ClusterDriver, namespace: str) -> None:
    service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "empty"}}
    cluster.apply(
        [service | {"spec": {"selector": {"app": "nobody"}, "ports": [{"port": 80}]}}, a_sandbox()], namespace
    )
    cluster.wait_for_phase("box", namespace=namespace)

    answer = cluster.exec("box", "python3", "-c", TRY, f"empty.{namespace}.svc", "80", namespace=namespace).split()

    assert answer == ["ConnectionRefusedError", "True"]


def test_sandbox_can_connect_to_the_api_server_through_the_kubernetes_service(
    cluster: ClusterDriver, namespace: str
) -> None:
    cluster.apply(a_sandbox(), namespace)
    cluster.wait_for_phase("box", namespace=namespace)

    assert (
        cluster.exec("box", "python3", "-c", TRY, "kubernetes.default.svc", "443", namespace=namespace) == "connected\n"
    )


def test_kind_nodes_block_connections_to_external_addresses_with_their_own_firewall(cluster: ClusterDriver) -> None:
    for node in (cluster.control_plane, *cluster.workers):
        script = f"timeout 20 bash -c '</dev/tcp/{DOCUMENTATION_ADDRESS}/443'; echo $?"
        # Exit code 1 shows that the connection failed at once, because a timeout would give 124.
        assert cluster.on_node(node, "bash", "-c", script).stdout == "1\n"
        routes = cluster.on_node(node, "ip", "-4", "route").stdout
        assert "unreachable 10.244.0.0/16" in routes
        for chain in ("OUTPUT", "FORWARD"):
            assert f"-A {chain} -j FENCE" in cluster.on_node(node, "iptables", "-S", chain).stdout
        assert (
            cluster.on_node(node, "iptables", "-S", "FENCE")
            .stdout.splitlines()[-1]
            .startswith("-A FENCE -o eth0 -j REJECT")
        )


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can read the host's firewall rules")
def test_kind_cluster_cannot_reach_external_addresses_even_if_a_nodes_own_firewall_allows_it(
    cluster: ClusterDriver,
) -> None:
    assert cluster.kind.network.is_fenced()

    (worker, *_) = cluster.workers
    cluster.on_node(worker, "iptables", "-I", "OUTPUT", "-d", DOCUMENTATION_ADDRESS, "-j", "ACCEPT")
    try:
        script = f"timeout 20 bash -c '</dev/tcp/{DOCUMENTATION_ADDRESS}/443'; echo $?"
        assert cluster.on_node(worker, "bash", "-c", script).stdout == "1\n"
    finally:
        cluster.on_node(worker, "iptables", "-D", "OUTPUT", "-d", DOCUMENTATION_ADDRESS, "-j", "ACCEPT")


def test_cluster_ports_are_published_only_on_loopback(cluster: ClusterDriver) -> None:
    published = cluster.docker.run("port", cluster.control_plane).split()
    addresses = [each.rpartition(":")[0] for each in published if ":" in each]

    assert addresses == ["127.0.0.1"]
    port = int(published[-1].rpartition(":")[2])
    with socket.create_connection(("127.0.0.1", port), timeout=5):
        pass


def test_creating_a_kind_cluster_backs_up_the_hosts_kernel_settings_that_kubelets_change(
    cluster: ClusterDriver,
) -> None:
    assert hostsettings.note_path().is_file()
