"""Tests what closed Sandboxes reach, and who reaches them. The tests start every server that they connect to.

A "public" server runs in a network namespace on each worker, with an address from a documentation range.
An open Sandbox must reach each target too, because the nodes' firewall also blocks connections.
"""

import json
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from sandberth import Client, SandboxNotPlaced
from sandberth.kube import names
from sandberth.lab.cluster.kind.nodeimage import is_official
from tests.kind.busybox import install_busybox
from tests.kind.driver import IMAGE, a_sandbox, new_namespace
from tests.kind.programs import PORT, PROBE, SERVING, reached, wait_until_all_are_reached, wait_until_listening

# Each pytest worker uses its own address and port, so that parallel tests do not collide.
SLOT = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
PUBLIC = f"203.0.113.{4 * SLOT + 2}"
NODE_PORT = 18080 + SLOT
START_SERVERS = f"""
set -e
mkdir -p /run/empty
ip netns add public{SLOT}
ip link add public{SLOT} type veth peer name eth0 netns public{SLOT}
ip address add 203.0.113.{4 * SLOT + 1}/30 dev public{SLOT}
ip link set public{SLOT} up
ip -n public{SLOT} address add {PUBLIC}/30 dev eth0
ip -n public{SLOT} link set eth0 up
ip netns exec public{SLOT} busybox httpd -f -h /run/empty -p {PORT} </dev/null >/dev/null 2>&1 &
echo $! > /run/servers{SLOT}
busybox httpd -f -h /run/empty -p {NODE_PORT} </dev/null >/dev/null 2>&1 &
echo $! >> /run/servers{SLOT}
"""
STOP_SERVERS = (
    f"xargs kill < /run/servers{SLOT}; rm /run/servers{SLOT}; ip link del public{SLOT}; ip netns del public{SLOT}"
)
DENY_ALL = {
    "apiVersion": "networking.k8s.io/v1",
    "kind": "NetworkPolicy",
    "metadata": {"name": "deny-all"},
    "spec": {"podSelector": {}, "policyTypes": ["Ingress", "Egress"]},
}


@pytest.fixture
def node_servers(cluster):
    """On each worker, run one server at the public address and one on the node itself."""
    install_busybox(cluster)
    try:
        for node in cluster.workers:
            # A killed test run may have left its servers running on the node.
            cluster.on_node(node, "sh", "-c", STOP_SERVERS, check=False)
            cluster.on_node(node, "sh", "-c", START_SERVERS)
        yield
    finally:
        for node in cluster.workers:
            cluster.on_node(node, "sh", "-c", STOP_SERVERS, check=False)


def allow_internet(cluster, namespace, value="true"):
    cluster.kubectl("label", "namespace", namespace, "--overwrite", f"{names.ALLOW_INTERNET_LABEL}={value}")


def on(node):
    return {"node_selector": {"kubernetes.io/hostname": node}}


def a_service_for(cluster, namespace, labels):
    """Create a Service for the Pods with these labels, and return it and its DNS name as targets of a probe."""
    spec = {"selector": labels, "ports": [{"port": PORT}]}
    cluster.apply({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "server"}, "spec": spec}, namespace)
    address = cluster.read(f"/api/v1/namespaces/{namespace}/services/server")["spec"]["clusterIP"]
    return {"service": (address, PORT), "dns": (f"server.{namespace}.svc.cluster.local.", 0)}


def reached_by_each(*probes):
    """Run several probes at once. Each is a Sandbox and its targets."""
    with ThreadPoolExecutor(len(probes)) as pool:
        return list(pool.map(lambda probe: reached(*probe), probes))


def node_address(cluster, node):
    addresses = cluster.get("Node", node)["status"]["addresses"]
    return next(each["address"] for each in addresses if each["type"] == "InternalIP")


def node_reaches(cluster, node, sandbox):
    return cluster.on_node(node, "busybox", "nc", "-w", "2", sandbox.pod_ip, str(PORT), check=False).stdout == "hello"


@pytest.mark.smoke
@pytest.mark.timeout(240)
def test_closed_sandbox_has_only_the_connections_that_its_network_setting_allows(
    cluster, namespace, client, node_servers
):
    allow_internet(cluster, namespace)
    here, there = cluster.workers
    near, far = (
        client.create(labels={"role": role}, **on(node), **SERVING) for role, node in (("a", here), ("b", there))
    )
    internet, isolated = (client.create(network=network, **on(here), **SERVING) for network in ("Internet", "Isolated"))
    targets = a_service_for(cluster, namespace, {"role": "b"})
    wait_until_listening(cluster, near, far, internet, isolated)
    targets |= {
        "public": (PUBLIC, PORT),
        "pod-on-own-node": (near.pod_ip, PORT),
        "pod-on-other-node": (far.pod_ip, PORT),
        "own-node": (node_address(cluster, here), NODE_PORT),
        "other-node": (node_address(cluster, there), NODE_PORT),
    }
    closed = {"internet": (internet.pod_ip, PORT), "isolated": (isolated.pod_ip, PORT)}
    wait_until_all_are_reached(cluster, near, targets)

    by_internet, by_isolated, by_near, by_far = reached_by_each(
        (internet, targets | closed), (isolated, targets | closed), (near, closed), (far, targets | closed)
    )

    # A closed Sandbox can reach itself, which proves that its server is up. Whether it reaches its own node depends on
    # the network plugin.
    assert by_internet - {"own-node"} == {"dns", "public", "internet"}
    assert by_isolated - {"own-node"} == {"isolated"}
    assert (by_near, by_far) == (set(), set(targets))
    with ThreadPoolExecutor(6) as pool:
        pairs = [(node, sandbox) for node in (here, there) for sandbox in (near, internet, isolated)]
        by_nodes = list(pool.map(lambda pair: node_reaches(cluster, *pair), pairs))
    assert by_nodes == [True, True, True, True, False, False]
    for sandbox in (internet, isolated):
        sandbox.files.write("/tmp/note", "text")
        assert sandbox.files.read("/tmp/note") == "text"
        address = sandbox.port(PORT)
        with socket.create_connection((address.host, address.port), 10) as connection:
            assert connection.recv(5) == b"hello"

    # An extra NetworkPolicy, like the example in the manual, lets Sandboxes with `network: Internet` also reach one
    # Service in the cluster.
    rule = {"to": [{"podSelector": {"matchLabels": {"role": "b"}}}], "ports": [{"port": PORT}]}
    spec = {
        "podSelector": {"matchLabels": {names.NETWORK_LABEL: "Internet"}},
        "policyTypes": ["Egress"],
        "egress": [rule],
    }
    cluster.apply(DENY_ALL | {"metadata": {"name": "to-server"}, "spec": spec}, namespace)
    wait_until_all_are_reached(cluster, internet, {"service": targets["service"]})


@pytest.mark.timeout(240)
def test_sandboxes_keep_their_network_restrictions_after_a_warm_start_a_resume_and_a_pod_loss(
    cluster, namespace, client, node_servers
):
    allow_internet(cluster, namespace)
    for network in ("Internet", "Isolated"):
        template = a_sandbox(command=SERVING["command"], memory=SERVING["memory"], network=network)
        pool = {"kind": names.SANDBOXPOOL_KIND, "metadata": {"name": network.lower()}}
        cluster.apply(template | pool | {"spec": {"template": {"spec": template["spec"]}}}, namespace)
    server = client.create(labels={"role": "server"}, **SERVING)
    targets = a_service_for(cluster, namespace, {"role": "server"})
    wait_until_listening(cluster, server)
    targets |= {"public": (PUBLIC, PORT), "pod": (server.pod_ip, PORT)}
    wait_until_all_are_reached(cluster, server, targets)
    pools = f"/apis/{names.API_VERSION}/namespaces/{namespace}/{names.SANDBOXPOOLS}"
    cluster.wait(
        lambda: all(each.get("status", {}).get("ready") for each in cluster.read(pools)["items"]), "full pools"
    )

    def assert_closed():
        wait_until_listening(cluster, *both)
        closed = {"internet": (both[0].pod_ip, PORT), "isolated": (both[1].pod_ip, PORT)}
        found = reached_by_each(*((sandbox, targets | closed) for sandbox in (*both, server)))
        assert found == [{"dns", "public", "internet"}, {"isolated"}, set(targets)]

    def start_warm(network):
        pods = cluster.list("Pod", namespace)
        pod = next(each for each in pods if each["metadata"]["labels"].get(names.NETWORK_LABEL) == network)
        return client.create(network=network, preferred_node=pod["spec"]["nodeName"], recovery="Recreate", **SERVING)

    both = [start_warm("Internet"), start_warm("Isolated")]
    assert_closed()
    assert [sandbox.status.placement.pool for sandbox in both] == ["internet", "isolated"]
    cluster.kubectl("delete", names.SANDBOXPOOLS, "--all", "--namespace", namespace)

    for sandbox in both:
        sandbox.suspend()
        sandbox.resume(until=None)
    assert_closed()

    attempts = [sandbox.status.placement.attempt for sandbox in both]
    cluster.kubectl("delete", "pod", "--namespace", namespace, "--wait=false", *(sandbox.pod_name for sandbox in both))
    for sandbox, attempt in zip(both, attempts, strict=True):
        cluster.wait(lambda each=sandbox, last=attempt: each.refresh().status.placement.attempt > last, "a new Pod")
    assert_closed()


@pytest.mark.timeout(240)
def test_pod_cannot_gain_internet_access_by_its_own_label_unless_a_namespace_label_allows_it(
    cluster, namespace, client, node_servers
):
    cluster.apply(DENY_ALL, namespace)
    container = {"name": "main", "image": IMAGE, "command": SERVING["command"]}
    metadata = {"name": "labelled", "labels": {names.NETWORK_LABEL: "Internet"}}
    placed = {"containers": [container], "nodeName": cluster.workers[0]}
    cluster.apply({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": placed}, namespace)
    waiting = client.create(network="Internet", **SERVING)
    # An Isolated Sandbox makes the operator create its NetworkPolicies in the namespace.
    isolated = client.create(network="Isolated", **SERVING)
    targets = {"public": (PUBLIC, PORT), "dns": ("kubernetes.default.svc.cluster.local.", 0)}
    wait_until_listening(cluster, isolated)
    cluster.kubectl("wait", "--namespace", namespace, "--for=condition=Ready", "pod/labelled", "--timeout=90s")

    def reached_by_labelled_pod():
        return set(cluster.exec("labelled", "python3", "-c", PROBE, json.dumps(targets), namespace=namespace).split())

    assert reached_by_labelled_pod() == set()
    cluster.wait(lambda: waiting.refresh().status.conditions, "the waiting Sandbox has a status")
    with pytest.raises(SandboxNotPlaced, match=r"InternetNotAllowed.*kubectl label namespace"):
        waiting.wait(timeout=0.5)

    allow_internet(cluster, namespace)
    wait_until_listening(cluster, waiting)
    assert reached(waiting, targets) == reached_by_labelled_pod() == set(targets)

    allow_internet(cluster, namespace, "false")
    cluster.wait(lambda: not reached(waiting, targets), "the running Sandbox loses the internet")


def probe_findings(cluster, namespace):
    command = [sys.executable, "-m", "sandberth", "doctor", "--kubeconfig", cluster.kind.kubeconfig, "--output=json"]
    command += ["--probe-network", namespace, "--probe-image", IMAGE]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.stdout, done.stderr
    assert cluster.list(names.SANDBOX_KIND, namespace) == []
    findings = json.loads(done.stdout)["findings"]
    return [(each["severity"], each["message"]) for each in findings if each["check"] == "network probe"]


def severities(findings):
    return [severity for severity, _ in findings]


@pytest.mark.timeout(240)
def test_sandberth_doctor_detects_whether_network_isolation_works(cluster, namespace):
    without_internet = probe_findings(cluster, namespace)
    allow_internet(cluster, namespace)
    enforced = probe_findings(cluster, namespace)
    # The operator stays out of reach, so that the Sandboxes pass their own check.
    peers = [
        {"podSelector": {}},
        {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}}},
    ]
    cluster.apply(DENY_ALL | {"spec": DENY_ALL["spec"] | {"ingress": [{}], "egress": [{"to": peers}]}}, namespace)
    opened = probe_findings(cluster, namespace)

    assert severities(without_internet) == ["ok", "skipped"], without_internet
    assert severities(enforced) == ["ok", "ok", "ok"], enforced
    assert severities(opened) == ["error", "error", "warning", "ok"], opened
    assert all("reached an open one and was reached" in message for _, message in opened[:2])


@pytest.mark.smoke
@pytest.mark.alone
@pytest.mark.timeout(240)
def test_closed_sandbox_fails_before_its_program_runs_if_policies_are_ignored_even_while_the_operator_is_silent(
    cluster, client
):
    if is_official(cluster.kind.status()["image"]):
        pytest.skip("this rule does not bypass kindnet")
    near, cut_off = cluster.workers
    service = cluster.read(f"/api/v1/namespaces/{names.NAMESPACE}/services/{names.NETWORK_CHECK}")

    with ExitStack() as rules:

        def insert(node, *rule):
            cluster.on_node(node, "iptables", "--wait", "--insert", *rule)
            rules.callback(cluster.on_node, node, "iptables", "--wait", "--delete", *rule)

        # The operator's node would enforce the Sandbox's policy too.
        for node in (cluster.control_plane, *cluster.workers):
            insert(node, "FORWARD", "--table", "mangle", "--jump", "ACCEPT")
        insert(
            cut_off, "PREROUTING", "--table", "mangle", "--destination", service["spec"]["clusterIP"], "--jump", "DROP"
        )
        both = [client.create(network="Isolated", **on(node), **SERVING) for node in (near, cut_off)]
        for sandbox in both:
            sandbox.wait("finished", timeout=150)

    assert [(each.phase, each.status.started_at) for each in both] == [("Failed", None)] * 2
    when_open, when_silent = (each.status.condition("Finished").message for each in both)
    assert "ignores NetworkPolicies" in when_open
    assert "--trust-network-policies" in when_open
    assert "no answer" in when_silent
    assert "ports 8477 and 8478" in when_silent


def connects_at_once(client, network):
    """Start a program whose first action is to connect to the public server, and return whether it could."""
    script = f"timeout 3 bash -c ': </dev/tcp/{PUBLIC}/{PORT}'; echo $?"
    fields = SERVING | {"command": ["sh", "-c", script], "network": network}
    with client.sandbox(until="finished", **fields) as sandbox:
        return {"0\n": True, "124\n": False}[sandbox.logs()]


@pytest.mark.soak
@pytest.mark.timeout(600)
def test_isolated_sandbox_is_blocked_even_if_its_program_connects_immediately_after_starting(cluster, node_servers):
    results = []
    # Each round uses a new namespace, so that the first Pods start right after the NetworkPolicies are created.
    for _ in range(10):
        with ExitStack() as stack:
            namespace = stack.enter_context(new_namespace(cluster))
            client = stack.enter_context(Client(kubeconfig=cluster.kind.kubeconfig, namespace=namespace))
            pool = stack.enter_context(ThreadPoolExecutor(6))
            results += pool.map(connects_at_once, [client] * 6, ["Open", *["Isolated"] * 5])

    assert results == [True, False, False, False, False, False] * 10


@pytest.mark.soak
@pytest.mark.alone
@pytest.mark.timeout(600)
def test_isolated_sandbox_stays_blocked_after_its_node_restarts(cluster, client):
    here, there = cluster.workers
    server = client.create(**on(there), **SERVING)
    fields = SERVING | on(here) | {"recovery": "Recreate"}
    both = [client.create(network=network, **fields) for network in ("Open", "Isolated")]
    wait_until_listening(cluster, server, *both)

    cluster.docker.run("restart", here)
    for sandbox in both:
        cluster.wait(lambda each=sandbox: each.refresh().status.placement.attempt > 1, "a new Pod", 240)
    wait_until_listening(cluster, *both)

    targets = {"pod": (server.pod_ip, PORT)}
    wait_until_all_are_reached(cluster, both[0], targets)
    assert reached(both[1], targets) == set()


@pytest.mark.soak
@pytest.mark.alone
def test_sandboxes_start_closed_with_an_enforcer_that_learns_addresses_only_from_pod_statuses(cluster, namespace):
    def mount_addresses_at(path):
        patch = [{"op": "replace", "path": "/spec/template/spec/containers/1/volumeMounts/0/mountPath", "value": path}]
        cluster.kubectl("-n", "kube-system", "patch", "daemonset/nodenet", "--type=json", "-p", json.dumps(patch))
        cluster.kubectl("-n", "kube-system", "rollout", "status", "daemonset/nodenet")

    allow_internet(cluster, namespace)
    try:
        mount_addresses_at("/nowhere")
        assert severities(probe_findings(cluster, namespace)) == ["ok", "ok", "ok"]
    finally:
        mount_addresses_at("/run/nodenet")
