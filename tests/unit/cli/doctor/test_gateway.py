"""`sandberth doctor` finds what keeps Sandboxes from their allowed hosts."""

from pathlib import Path

import pytest
import yaml

from sandberth.cli.doctor.checks.finding import Severity
from sandberth.cli.doctor.checks.gateway import check_gateway
from sandberth.cli.doctor.checks.sandboxpods import sandbox_pod_of
from sandberth.kube import names
from sandberth.kube.resources.network import build_policy
from tests.support.doctor import ABSENT, FORBIDDEN, a_workload, an_installation

COMPONENTS = Path(__file__).parents[4] / "manifests/components"
ADDRESS = "10.96.0.7"
METADATA = {"name": "box", "namespace": "team", "uid": "uid-box"}
POOL = {"metadata": METADATA, "spec": {"template": {"spec": {"network": "Hosts"}}}}
NAMESPACE = {"metadata": {"name": "team", "labels": {names.MINIMUM_NETWORK_LABEL: "Hosts"}}}
TO_OWN_PODS = {"to": [{"podSelector": {}}]}
TO_INTERNET = {"to": [{"ipBlock": {"cidr": "0.0.0.0/0"}}]}


def a_deployment(*arguments, ready=2):
    deployment = a_workload(ready=ready)
    deployment["spec"]["template"]["spec"]["containers"][0]["args"] = list(arguments)
    return deployment


def a_service(*ports):
    return {"spec": {"clusterIPs": [ADDRESS], "ports": [{"port": port} for port in (80, 443, *ports)]}}


def a_sandbox(network="Hosts", phase="Running", **gateway):
    status = {"phase": phase, "placement": {"attempt": 1}, "gateway": gateway}
    return {"metadata": METADATA, "spec": {"network": network}, "status": status}


def a_pod(nameserver, network="Hosts", phase="Running"):
    labels = {names.NETWORK_LABEL: network, names.ATTEMPT_LABEL: "uid-box.1"}
    metadata = {"name": "box", "labels": labels, "ownerReferences": [{"kind": names.SANDBOX_KIND, "uid": "uid-box"}]}
    spec = {"nodeName": "a", "dnsConfig": {"nameservers": [nameserver]}}
    return sandbox_pod_of({"metadata": metadata, "spec": spec, "status": {"phase": phase}})


def a_policy(direction, *rules):
    spec = {"podSelector": {}, "policyTypes": [direction], direction.lower(): rules}
    return build_policy(names.NAMESPACE, "guard", spec)


def problems(**changes):
    installation = an_installation(**{"gateway": a_deployment(), "gateway_service": a_service(), **changes})
    return [each for each in check_gateway(installation) if each.severity is not Severity.OK]


@pytest.mark.parametrize("unread", [ABSENT, FORBIDDEN])
def test_doctor_says_nothing_about_a_gateway_that_nobody_needs(unread):
    sandboxes = [a_sandbox("Isolated"), a_sandbox(phase="Failed", interruption="it was lost")]

    assert list(check_gateway(an_installation(gateway=unread, gateway_service=unread, sandboxes=sandboxes))) == []


@pytest.mark.parametrize(
    ("changes", "user"),
    [
        ({"sandboxes": [a_sandbox(phase="Pending")]}, "Sandbox team/box"),
        ({"pools": [POOL]}, "pool team/box"),
        ({"namespaces": [NAMESPACE]}, "namespace team"),
    ],
)
def test_doctor_names_what_needs_a_missing_gateway(changes, user):
    (finding,) = problems(gateway=ABSENT, **changes)

    assert user in finding.message
    assert "gateway.enabled" in finding.fix
    assert [each.severity for each in problems(gateway=FORBIDDEN, **changes)] == [Severity.SKIPPED]


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, ""),
        ({"gateway": a_deployment(ready=0)}, "0 of 2 replicas ready"),
        ({"gateway_service": ABSENT}, "Service sandberth-gateway is missing"),
        ({"gateway_service": FORBIDDEN}, "cannot be read"),
        ({"gateway": a_deployment("--endpoint=a.test:443", "--endpoint=b.test:8000")}, "endpoint b.test:8000,"),
        ({"gateway": a_deployment("--endpoint", "b.test:8000")}, "endpoint b.test:8000,"),
        ({"gateway": a_deployment("--endpoint=b.test:8000"), "gateway_service": a_service(8000)}, ""),
        ({"sandboxes": [a_sandbox()], "sandbox_pods": [a_pod("10.96.0.8")]}, "reachable from team/box"),
        ({"sandboxes": [a_sandbox()], "sandbox_pods": [a_pod(ADDRESS)]}, ""),
        ({"sandboxes": [a_sandbox()], "sandbox_pods": [a_pod("10.96.0.8", phase="Succeeded")]}, ""),
        ({"sandboxes": [a_sandbox("Internet")], "sandbox_pods": [a_pod("10.96.0.8", "Internet")]}, ""),
        ({"sandboxes": [a_sandbox(interruption="it was lost")]}, "team/box may have failed: it was lost"),
    ],
)
def test_doctor_reports_each_fault_of_an_installed_gateway_once(changes, expected):
    messages = [each.message for each in problems(**changes)]

    assert len(messages) == bool(expected)
    assert expected in "".join(messages)


@pytest.mark.parametrize(
    ("of_gateway", "differs"),
    [("", True), ("203.0.113.0/24", True), ("198.51.100.0/24,203.0.113.0/24", False)],
)
def test_doctor_warns_if_the_gateway_blocks_other_ranges_than_the_operator(of_gateway, differs):
    operator = a_deployment("operator", "--blocked-ranges", "203.0.113.0/24 198.51.100.0/24")

    found = problems(operator=operator, gateway=a_deployment(f"--blocked-ranges={of_gateway}"))

    assert ["198.51.100.0/24" in each.message for each in found] == [True] * differs


@pytest.mark.parametrize(
    ("policy", "lacks"),
    [
        (a_policy("Ingress"), ["lists"]),
        (a_policy("Ingress", {"ports": [{"port": 8480}]}), []),
        (a_policy("Egress"), ["lists", "internet"]),
        (a_policy("Egress", TO_OWN_PODS), ["internet"]),
        (a_policy("Egress", TO_INTERNET), ["lists"]),
        (a_policy("Egress", TO_OWN_PODS, TO_INTERNET), []),
    ],
)
def test_doctor_names_a_policy_that_blocks_the_feed_or_the_gateways_traffic(policy, lacks):
    messages = [each.message for each in problems(network_policies=[policy])]

    assert [message.split()[-1] for message in messages] == lacks
    assert all(f"{names.NAMESPACE}/guard" in message for message in messages)


@pytest.mark.parametrize(("port", "is_blocked"), [(80, False), (8000, True)])
def test_doctor_accepts_the_shipped_policies_unless_they_lack_an_endpoints_port(port, is_blocked):
    files = [*COMPONENTS.glob("gateway/*.yaml"), *COMPONENTS.glob("network-policy/*.yaml")]
    objects = [each for file in files for each in yaml.safe_load_all(file.read_text())]
    policies = [each for each in objects if isinstance(each, dict) and each["kind"] == "NetworkPolicy"]
    policies.append(build_policy("team", names.HOSTS_POLICY, {}))
    gateway = a_deployment(f"--endpoint=model.test:{port}")

    found = problems(network_policies=policies, gateway=gateway, gateway_service=a_service(port))

    assert [each.message.endswith(f"team from the gateway's port {port}") for each in found] == [True] * is_blocked
