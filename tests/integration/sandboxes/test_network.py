"""Tests the policies, labels and waits of closed Sandboxes. `tests/kind/security` tests their traffic."""

import json
import subprocess
import sys
import time
from ipaddress import ip_address, ip_network

import pytest

from sandberth.kube import names
from sandberth.kube.resources.network import policy_specs
from tests.integration.conftest import ROOT
from tests.integration.support.applying import a_template_spec, an_image_spec, refusal, refusal_of
from tests.integration.support.faulty import faulty_operator
from tests.integration.support.harness import operator_program, wait_for
from tests.integration.support.pools import SMALL, Pool, pool_body, settled_pod
from tests.integration.support.sandboxes import Sandboxes, ready_pod
from tests.support import documents

pytestmark = pytest.mark.integration

ISOLATED = names.ISOLATED_POLICY
INTERNET = names.INTERNET_POLICY
OPERATOR = f"system:serviceaccount:{names.NAMESPACE}:{names.OPERATOR_SERVICE_ACCOUNT}"
RESTORE_SECONDS = 10


@pytest.fixture
def sandboxes(objects, namespace, operator):
    return Sandboxes(objects, namespace)


@pytest.fixture
def stopped_operator(operator):
    operator.stop()
    yield
    operator.restart()


def label_namespace(sandboxes, key, value):
    sandboxes.objects.patch("Namespace", sandboxes.namespace, {"metadata": {"labels": {key: value}}})


def policies(sandboxes):
    return {each["metadata"]["name"]: each for each in sandboxes.objects.list("NetworkPolicy", sandboxes.namespace)}


def specs(sandboxes):
    return {name: policy["spec"] for name, policy in policies(sandboxes).items()}


def a_policy(namespace, name, **spec):
    metadata = {"name": name, "namespace": namespace}
    return {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": spec}


def network_of(pod):
    return pod["metadata"]["labels"].get(names.NETWORK_LABEL)


def allows(spec, address):
    """Return whether the address ranges of a policy include an address. No connection is made."""
    blocks = [peer["ipBlock"] for rule in spec["egress"] for peer in rule["to"] if "ipBlock" in peer]
    return any(
        ip_address(address) in ip_network(block["cidr"])
        and not any(ip_address(address) in ip_network(each) for each in block["except"])
        for block in blocks
    )


def sandberth(cluster, *arguments, text=None):
    command = [sys.executable, "-m", "sandberth", *arguments, "--kubeconfig", str(cluster.kubeconfig)]
    return subprocess.run(command, input=text, capture_output=True, text=True, check=False)


@pytest.mark.smoke
def test_network_policy_is_created_before_the_first_network_isolated_pod_and_reused_by_later_sandboxes(
    sandboxes, client, audit
):
    since = audit.position()

    for name in ("box", "second"):
        client.create(name=name, image="busybox:1.36", cpu="100m", memory="64Mi", network="Isolated").wait()

    pod = sandboxes.pod()
    assert (network_of(pod), pod["spec"]["enableServiceLinks"]) == ("Isolated", False)
    assert names.REQUIRES_NETWORK_ANNOTATION not in pod["metadata"]["annotations"]
    assert specs(sandboxes).keys() == {ISOLATED}
    assert specs(sandboxes)[ISOLATED].keys() == {"podSelector", "policyTypes"}
    writes = [each for each in audit.writes(since) if each.namespace == sandboxes.namespace and each.verb != "update"]
    assert [each.resource for each in writes] == ["networkpolicies", "pods", "pods"]


@pytest.mark.smoke
def test_sandbox_gets_internet_access_only_while_its_namespace_allows_it(sandboxes):
    sandboxes.apply(network="Internet")
    message = sandboxes.has_reason("Placed", "InternetNotAllowed")["message"]
    assert f"kubectl label namespace {sandboxes.namespace} {names.ALLOW_INTERNET_LABEL}=true" in message
    assert (sandboxes.pod(), policies(sandboxes)) == (None, {})

    label_namespace(sandboxes, names.ALLOW_INTERNET_LABEL, "true")
    assert network_of(ready_pod(sandboxes)) == "Internet"
    spec = specs(sandboxes)[INTERNET]
    private = ("169.254.169.254", "168.63.129.16", "100.100.100.200", "10.0.0.1", "172.20.0.1", "192.168.0.1")
    assert [each for each in (*private, "fd00:ec2::254", "fe80::1", "64:ff9b::a00:1") if allows(spec, each)] == []
    assert [allows(spec, each) for each in ("203.0.113.1", "2001:db8::1")] == [True, False]

    label_namespace(sandboxes, names.ALLOW_INTERNET_LABEL, None)
    wait_for(lambda: policies(sandboxes).keys() == {ISOLATED}, RESTORE_SECONDS, "only the denying policy is left")
    sandboxes.delete_pod()
    sandboxes.has_reason("Placed", "InternetNotAllowed")


def test_deleted_or_edited_network_policies_are_restored(sandboxes, objects, namespace):
    label_namespace(sandboxes, names.ALLOW_INTERNET_LABEL, "true")
    sandboxes.apply(network="Internet")
    sandboxes.has_phase("Running")
    wanted = specs(sandboxes)
    slowest = 0.0
    edits = ({"ingress": [{}]}, {"egress": [{}]}, {"podSelector": {"matchLabels": {"other": "pods"}}})

    for name in (ISOLATED, INTERNET):
        for edit in (*edits, None):
            began = time.monotonic()
            if edit is None:
                objects.delete("NetworkPolicy", name, namespace)
            else:
                objects.patch("NetworkPolicy", name, {"metadata": {"labels": None}, "spec": edit}, namespace)
            wait_for(lambda: specs(sandboxes) == wanted, RESTORE_SECONDS, f"{name} is restored after {edit}")
            slowest = max(slowest, time.monotonic() - began)
    print(f"the slowest restore took {slowest:.2f} s")


def test_sandbox_waits_and_says_why_while_its_network_policy_cannot_be_created(sandboxes, objects, namespace):
    hard = {"count/networkpolicies.networking.k8s.io": "0"}
    metadata = {"name": "no-policies", "namespace": namespace}
    objects.create({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": metadata, "spec": {"hard": hard}})
    wait_for(lambda: objects.get("ResourceQuota", "no-policies", namespace)["status"], what="the quota is counted")

    sandboxes.apply(network="Isolated")

    assert "no-policies" in sandboxes.has_reason("Placed", "NetworkPolicyMissing")["message"]
    assert sandboxes.pod() is None
    objects.delete("ResourceQuota", "no-policies", namespace)
    assert network_of(ready_pod(sandboxes)) == "Isolated"


def test_namespace_with_a_network_isolated_sandbox_can_be_deleted(objects, unique_name, operator):
    objects.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": unique_name}})
    sandboxes = Sandboxes(objects, unique_name)
    sandboxes.apply(network="Isolated")
    sandboxes.has_phase("Running")

    objects.delete("Namespace", unique_name)

    wait_for(lambda: objects.get("Namespace", unique_name) is None, 60, "the namespace is gone")


@pytest.mark.parametrize("minimum", ["Isolated", "misspelt"])
def test_sandbox_with_an_open_network_gets_an_isolated_replacement_pod_once_its_namespace_requires_isolation(
    sandboxes, minimum
):
    sandboxes.apply(network="Open")
    before = ready_pod(sandboxes)

    label_namespace(sandboxes, names.MINIMUM_NETWORK_LABEL, minimum)
    sandboxes.delete_pod()

    assert (network_of(before), network_of(sandboxes.has_new_pod(before["metadata"]["uid"]))) == (None, "Isolated")
    # The adapters for evaluations look for these words.
    wait_for(lambda: "its network is Isolated," in sandboxes.message("Placed"), what="the status names the network")


def test_network_of_a_placed_sandbox_can_be_changed_only_after_it_is_suspended(sandboxes):
    sandboxes.apply()
    sandboxes.has_phase("Running")
    assert "immutable" in refusal(lambda: sandboxes.patch(spec={"network": "Isolated"}))

    sandboxes.patch(spec={"suspended": True})
    sandboxes.has_reason("Placed", "Suspended")
    sandboxes.patch(spec={"suspended": False, "network": "Isolated"})

    assert network_of(ready_pod(sandboxes)) == "Isolated"


@pytest.mark.smoke
def test_isolated_sandbox_never_claims_a_warm_pod_with_an_open_network(sandboxes, objects, namespace):
    pool = Pool(objects, namespace, freeKeys=["job"]).full()
    refusal(lambda: pool.patch(freeKeys=[names.NETWORK_LABEL]))

    sandboxes.apply(network="Isolated")

    pod = settled_pod(sandboxes)
    assert (pod["metadata"]["name"], network_of(pod)) == ("box", "Isolated")
    assert 'spec.network ("Isolated" instead of unset)' in sandboxes.message("Placed")


def test_pool_with_an_isolated_network_serves_only_isolated_sandboxes(sandboxes, objects, namespace):
    Pool(objects, namespace, SMALL | {"network": "Isolated"}).full()

    sandboxes.apply("open")
    cold = settled_pod(sandboxes, "open")
    sandboxes.apply(network="Isolated", annotations={names.REQUIRES_NETWORK_ANNOTATION: "true"})

    assert (cold["metadata"]["name"], network_of(cold)) == ("open", None)
    assert (network_of(settled_pod(sandboxes)), sandboxes.status()["placement"]["pool"]) == ("Isolated", "pool")


def test_pool_replaces_its_warm_pods_with_isolated_ones_when_the_namespace_requires_isolation(
    sandboxes, objects, namespace, cluster
):
    pool = Pool(objects, namespace).full()

    label_namespace(sandboxes, names.MINIMUM_NETWORK_LABEL, "Isolated")
    wait_for(lambda: list(map(network_of, pool.pods().values())) == ["Isolated"], what="the warm Pod is replaced")
    pool.full()
    manifest = {"apiVersion": names.API_VERSION, "kind": "Sandbox", "metadata": {"name": "box"}, "spec": SMALL}
    answer = sandberth(cluster, "what-if", "--filename=-", "-n", namespace, text=json.dumps(manifest))
    sandboxes.apply()

    assert "from pool pool" in answer.stdout, answer
    assert (network_of(settled_pod(sandboxes)), sandboxes.status()["placement"]["pool"]) == ("Isolated", "pool")


def test_pool_with_internet_access_stays_empty_until_its_namespace_allows_internet_access(
    sandboxes, objects, namespace
):
    pool = Pool(objects, namespace, SMALL | {"network": "Internet"}).shows(reason="InternetNotAllowed")
    assert pool.pods() == {}

    label_namespace(sandboxes, names.ALLOW_INTERNET_LABEL, "true")

    assert list(map(network_of, pool.full().pods().values())) == ["Internet"]


@pytest.mark.smoke
def test_tenant_can_neither_set_the_network_label_on_a_sandbox_nor_change_it_on_a_pod(sandboxes, objects, namespace):
    labels = {"labels": {names.NETWORK_LABEL: "Internet"}}
    template = {"podTemplate": a_template_spec()["podTemplate"] | {"metadata": labels}}
    sandboxes.apply(network="Isolated")
    sandboxes.has_phase("Running")

    assert "belong to Sandberth" in refusal_of(objects, namespace, an_image_spec(), **labels)
    assert "belong to Sandberth" in refusal_of(objects, namespace, template)
    assert "belong to Sandberth" in refusal(lambda: objects.create(pool_body(namespace, metadata=labels)))
    for value in (None, "Internet"):
        for status in (False, True):
            patch = {"metadata": {"labels": {names.NETWORK_LABEL: value}}}
            assert "cannot be changed" in refusal(lambda: objects.patch("Pod", "box", patch, namespace, status=status))  # noqa: B023


def test_network_isolated_sandbox_cannot_use_the_host_network_even_if_the_installation_allows_host_network(
    sandboxes, objects, namespace
):
    def allow(features):
        objects.patch(
            "Namespace", names.NAMESPACE, {"metadata": {"annotations": {names.HOST_FEATURES_ANNOTATION: features}}}
        )

    spec = a_template_spec(hostNetwork=True)
    allow("hostNetwork")
    try:
        wait_for(lambda: not refusal_of(objects, namespace, spec), what="hostNetwork is allowed")
        assert "hostNetwork needs network Open" in refusal_of(objects, namespace, spec | {"network": "Isolated"})
        label_namespace(sandboxes, names.MINIMUM_NETWORK_LABEL, "Isolated")
        sandboxes.apply(spec=spec)
        wait_for(lambda: "hostNetwork cannot be used with network Isolated" in sandboxes.message("Placed"))
    finally:
        allow(None)
        wait_for(lambda: refusal_of(objects, namespace, spec), what="hostNetwork is forbidden again")


def test_operator_may_write_only_its_own_network_policies_and_only_for_closed_pods(objects, namespace):
    as_operator = objects.impersonating(OPERATOR)
    closed = {"matchExpressions": [{"key": names.NETWORK_LABEL, "operator": "Exists"}]}

    def refusal_for(name, **spec):
        return refusal(lambda: as_operator.create(a_policy(namespace, name, **spec), dry_run="All"))

    assert refusal_for(ISOLATED, podSelector=closed) == ""
    assert "may write only" in refusal_for("other", podSelector=closed)
    assert "may select only" in refusal_for(ISOLATED, podSelector={})
    [to_check] = policy_specs((4,), check_namespace=names.NAMESPACE)[ISOLATED]["egress"]
    [to_other_namespace] = policy_specs((4,), check_namespace="other")[ISOLATED]["egress"]
    assert refusal_for(ISOLATED, podSelector=closed, egress=[to_check]) == ""
    for rule in (
        {},
        {"to": to_check["to"]},
        {"ports": to_check["ports"]},
        to_check | {"ports": [{"port": 8080}]},
        to_check | {"ports": [{"port": 8478, "endPort": 9000}]},
        to_check | {"ports": [{"port": 8478, "protocol": "UDP"}]},
        to_check | {"to": [{"ipBlock": {"cidr": "0.0.0.0/0"}}]},
        to_other_namespace,
    ):
        assert "may allow only the operator's port" in refusal_for(
            ISOLATED, podSelector=closed, egress=[to_check, rule]
        )
    assert "may select only" in refusal_for(INTERNET, podSelector=closed, egress=[{}])
    assert "forbidden" in refusal(lambda: as_operator.list("NetworkPolicy", namespace))
    assert "forbidden" in refusal(lambda: as_operator.delete("NetworkPolicy", ISOLATED, namespace))


def test_doctor_warns_of_a_network_policy_that_allows_traffic_from_network_isolated_sandboxes(
    sandboxes, objects, namespace, cluster
):
    sandboxes.apply(network="Isolated")
    sandboxes.has_phase("Running")
    objects.create(a_policy(namespace, "allow-all", podSelector={}, egress=[{}]))

    findings = json.loads(sandberth(cluster, "doctor", "--output=json").stdout)["findings"]

    (finding,) = (each for each in findings if f"{namespace}/allow-all" in each["message"])
    assert (finding["check"], finding["severity"]) == ("network", "warning")


@pytest.mark.parametrize("enforces", ["true", "false"])
def test_doctor_names_pods_that_share_rules_if_amazons_vpc_cni_enforces_policies(sandboxes, objects, cluster, enforces):
    for name, network in (("job-1", "Isolated"), ("job-2", "Open")):
        sandboxes.apply(name, network=network)
    sandboxes.all_run(2)
    labels = {"app": "aws-node"}
    agent = {"name": "agent", "image": "agent"}
    agent["args"] = [f"--enable-network-policy={enforces}"]
    template = {"metadata": {"labels": labels}, "spec": {"containers": [agent], "nodeSelector": {"no": "node"}}}
    plugin = {
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": {"name": "aws-node", "namespace": "kube-system"},
    }
    objects.create(plugin | {"spec": {"selector": {"matchLabels": labels}, "template": template}})
    try:
        output = sandberth(cluster, "doctor", "--output=json").stdout
    finally:
        objects.delete("DaemonSet", "aws-node", "kube-system")

    pair = f"{sandboxes.namespace}/job-1 (Isolated) and {sandboxes.namespace}/job-2 (Open)"
    assert any(pair in each["message"] for each in json.loads(output)["findings"]) == (enforces == "true")


def test_run_command_passes_its_network_option_to_the_sandbox(sandboxes, namespace, cluster):
    done = sandberth(cluster, "run", "--detach", "--name=box", "--network=isolated", "-n", namespace, "busybox:1.36")

    assert done.returncode == 0, done.stderr
    assert network_of(sandboxes.pod()) == "Isolated"


def test_documented_sandbox_for_untrusted_code_runs_in_a_namespace_with_the_documented_labels(
    sandboxes, objects, kubectl
):
    page = ROOT / "docs/untrusted-code.md"
    recipe, runtime = documents.objects(page)
    (label,) = documents.commands(page, "Enforce it in a namespace")
    kubectl(*label.replace("team-a", sandboxes.namespace).split()[1:])
    del runtime["scheduling"]  # No node of this cluster has the label.
    objects.create(runtime)
    try:
        sandboxes.apply(spec=recipe["spec"])

        assert network_of(ready_pod(sandboxes)) == "Isolated"
    finally:
        objects.delete("RuntimeClass", "gvisor")


def test_new_leader_restores_deleted_network_policies_with_the_configured_blocked_ranges(
    sandboxes, cluster, tmp_path, stopped_operator
):
    options = ("--network=Internet", "--allow-internet", "--blocked-ranges=198.51.100.0/24,2001:db8:1::/48")
    for name in "ab":
        (tmp_path / name).mkdir()
    first, second = (operator_program(cluster, tmp_path / name, *options, lease_duration="10s") for name in "ab")
    try:
        first.restart()
        sandboxes.apply()
        sandboxes.apply("open", network="Open")
        assert [network_of(ready_pod(sandboxes, name)) for name in ("box", "open")] == ["Internet", None]
        wanted = specs(sandboxes)
        addresses = ("198.51.100.1", "2001:db8:1::1", "203.0.113.1")
        assert [allows(wanted[INTERNET], each) for each in addresses] == [False, False, True]
        second.restart()

        first.kill()
        for name in wanted:
            sandboxes.objects.delete("NetworkPolicy", name, sandboxes.namespace)

        # The killed operator's Lease must expire before the standby operator becomes the leader.
        wait_for(lambda: specs(sandboxes) == wanted, 17, "the new leader restores both policies")
        label_namespace(sandboxes, names.ALLOW_INTERNET_LABEL, "false")
        wait_for(lambda: INTERNET not in policies(sandboxes), RESTORE_SECONDS, "the label overrides the option")
    finally:
        first.kill()
        second.stop()
        sandboxes.objects.delete("Lease", names.OPERATOR_LEASE, names.NAMESPACE)


def test_internet_policy_gains_ipv6_with_its_blocked_ranges_once_a_pod_has_such_an_address(
    sandboxes, cluster, tmp_path, stopped_operator
):
    objects = sandboxes.objects
    namespace = sandboxes.namespace
    options = ("--network=Internet", "--allow-internet", "--blocked-ranges=2001:db8:1::/48")
    program = operator_program(cluster, tmp_path, *options)
    try:
        program.restart()
        sandboxes.apply()
        addresses = [*ready_pod(sandboxes)["status"]["podIPs"], {"ip": "fd00::1"}]
        assert "::" not in json.dumps(specs(sandboxes))

        objects.patch("Pod", "box", {"status": {"podIPs": addresses}}, namespace, status=True)

        wait_for(lambda: allows(specs(sandboxes)[INTERNET], "2001:db8::1"), RESTORE_SECONDS, "IPv6 is allowed")
        spec = specs(sandboxes)[INTERNET]
        blocked = ("2001:db8:1::1", "fd00:ec2::254", "fe80::1", "64:ff9b::a00:1")
        assert [each for each in (*blocked, "203.0.113.1") if allows(spec, each)] == ["203.0.113.1"]
    finally:
        program.stop()
        # The next operator would otherwise see this address too.
        objects.delete("Sandbox", "box", namespace)
        wait_for(lambda: sandboxes.pod() is None, what="the Pod is gone")


def test_sandboxes_with_an_open_network_cause_no_api_request_for_namespaces_or_network_policies(
    sandboxes, cluster, tmp_path, stopped_operator
):
    with faulty_operator(cluster, tmp_path) as faulty:
        faulty.program.restart()
        faulty.wait_for_watches()

        def asked():
            return {
                key: count for key, count in faulty.proxy.asked.items() if key[1] in {"namespaces", "networkpolicies"}
            }

        before = asked()
        for number in range(20):
            sandboxes.apply(f"box-{number}", **({"network": "Open"} if number % 2 else {}))
        sandboxes.all_run(20)
        assert (asked(), policies(sandboxes)) == (before, {})

        sandboxes.apply(network="Isolated")
        sandboxes.has_phase("Running")
        assert asked() == before | {("create", "networkpolicies"): before.get(("create", "networkpolicies"), 0) + 1}
