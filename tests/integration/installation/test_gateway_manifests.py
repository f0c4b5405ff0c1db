"""Tests what the gateway's installation lets through, and that an API server accepts it."""

import pytest
import yaml

from sandberth.gateway.rules import endpoint_of
from sandberth.kube import names
from tests.support.helm import CHART, ROOT, Helm, by_name, kustomize, labels

pytestmark = pytest.mark.integration

DEPLOYMENT = f"Deployment/{names.GATEWAY}"
SERVICE = f"Service/{names.GATEWAY}"
POLICY = f"NetworkPolicy/{names.GATEWAY}"
PROMETHEUS = {"app": "prometheus"}
OPEN_SANDBOX = {names.ATTEMPT_LABEL: "a"}
WARM_POD = {names.WARM_LABEL: "a"}
HOSTS_SANDBOX = OPEN_SANDBOX | {names.NETWORK_LABEL: "Hosts"}
INTERNET_SANDBOX = OPEN_SANDBOX | {names.NETWORK_LABEL: "Internet"}


@pytest.fixture(scope="module")
def helm(tmp_path_factory):
    return Helm(tmp_path_factory.mktemp("helm"))


def with_gateway(**values):
    return {"gateway": {"enabled": True, **values}}


def selects(selector, pod_labels):
    expressions = selector.get("matchExpressions", [])
    assert {each["operator"] for each in expressions} <= {"DoesNotExist"}
    is_left_out = any(each["key"] in pod_labels for each in expressions)
    return selector.get("matchLabels", {}).items() <= pod_labels.items() and not is_left_out


def open_ports(policy, pod_labels):
    """Return the gateway's ports that a Pod with these labels reaches, from a namespace that every peer selects."""
    return {
        port["port"]
        for rule in policy["spec"]["ingress"]
        for peer in rule["from"]
        if "ipBlock" not in peer and selects(peer.get("podSelector", {}), pod_labels)
        for port in rule["ports"]
    }


@pytest.mark.smoke
@pytest.mark.parametrize(
    "scrapers",
    [[], [{"namespaceSelector": {}}], [{"podSelector": {"matchLabels": PROMETHEUS}}]],
    ids=["default", "any-namespace", "by-label"],
)
def test_only_hosts_sandboxes_reach_the_relayed_ports_and_no_sandbox_reaches_the_metrics(helm, scrapers):
    values = with_gateway(endpoints=["a.test:8000"]) | {"networkPolicy": {"enabled": True, "from": scrapers}}

    policy = by_name(helm.render(values))[POLICY]

    assert open_ports(policy, PROMETHEUS) == {8481}
    assert open_ports(policy, PROMETHEUS | HOSTS_SANDBOX) == {53, 80, 443, 8000}
    for other in (OPEN_SANDBOX, INTERNET_SANDBOX, WARM_POD):
        assert open_ports(policy, PROMETHEUS | other) == set()


def test_chart_value_for_network_policy_sources_also_restricts_the_gateways_metrics(helm):
    node_range = {"ipBlock": {"cidr": "192.0.2.0/24"}}
    scrapers = [{"podSelector": {"matchLabels": PROMETHEUS}}, node_range]

    objects = by_name(helm.render(with_gateway() | {"networkPolicy": {"enabled": True, "from": scrapers}}))

    assert open_ports(objects[POLICY], {"app": "other"}) == set()
    assert node_range in objects[POLICY]["spec"]["ingress"][-1]["from"]
    assert objects["NetworkPolicy/sandberth"]["spec"]["ingress"][0]["from"] == scrapers


def test_service_has_each_port_of_the_endpoints_once(helm):
    endpoints = ["a.test:8000", "B.test.:8000", "c.test:443", "d.test:53"]

    objects = by_name(helm.render(with_gateway(endpoints=endpoints, replicas=3)))

    ports = [(each["protocol"], each["port"]) for each in objects[SERVICE]["spec"]["ports"]]
    assert ports == [("UDP", 53), ("TCP", 80), ("TCP", 443), ("TCP", 8000), ("TCP", 53)]
    deployment = objects[DEPLOYMENT]["spec"]
    assert deployment["replicas"] == 3
    _address, _operator, *options = deployment["template"]["spec"]["containers"][0]["args"]
    parsed = [endpoint_of(each.removeprefix("--endpoint=")) for each in options]
    assert parsed == [("a.test", 8000), ("b.test", 8000), ("c.test", 443), ("d.test", 53)]


@pytest.mark.parametrize(
    "endpoint",
    ["a.test", "vllm:8000", "http://a.test:8000", "192.0.2.1:8000", "*.a.test:80", "a.test:0", "a.test:65536"],
)
def test_chart_rejects_an_endpoint_that_the_gateway_would_reject_and_says_what_to_write(helm, endpoint):
    done = helm.with_values(("template", str(CHART)), with_gateway(endpoints=[endpoint]), check=False)

    assert done.returncode != 0
    assert f'gateway.endpoints: "{endpoint}" is not a full host name with a port; write it like' in done.stderr


@pytest.mark.parametrize(
    ("values", "is_logged"),
    [({}, True), ({"logHosts": True}, True), ({"logHosts": None}, True), ({"logHosts": False}, False)],
)
def test_gateway_logs_hosts_unless_the_value_is_false(helm, values, is_logged):
    pod = by_name(helm.render(with_gateway(**values)))[DEPLOYMENT]["spec"]["template"]["spec"]

    assert ("--no-log-hosts" not in pod["containers"][0]["args"]) is is_logged


def test_gateway_has_a_whole_core_without_a_limit_and_no_token(helm):
    pod = by_name(helm.render(with_gateway()))[DEPLOYMENT]["spec"]["template"]["spec"]

    resources = pod["containers"][0]["resources"]
    assert resources["requests"]["cpu"] == "1"
    assert "cpu" not in resources["limits"]
    assert pod["automountServiceAccountToken"] is False
    assert [set(volume) for volume in pod["volumes"]] == [{"name", "emptyDir"}]


def test_enabling_the_gateway_changes_no_other_object_and_one_label_selects_all_that_it_adds(helm):
    without = by_name(helm.render({}))
    rendered = helm.render(with_gateway())

    added = {name for name, each in labels(rendered).items() if each.get("app.kubernetes.io/name") == names.GATEWAY}

    assert {name: each for name, each in by_name(rendered).items() if name not in added} == without


def test_service_monitor_scrapes_the_gateways_metrics_port(helm):
    rendered = helm.render(with_gateway() | {"serviceMonitor": {"enabled": True}})
    objects = by_name(rendered)
    monitor = objects["ServiceMonitor/sandberth-operator"]["spec"]
    service = objects[f"{SERVICE}-metrics"]["spec"]
    template = objects[DEPLOYMENT]["spec"]["template"]
    [port] = service["ports"]

    assert selects(monitor["selector"], labels(rendered)[f"{SERVICE}-metrics"])
    assert port["name"] in [each["port"] for each in monitor["endpoints"]]
    assert service["selector"] == template["metadata"]["labels"]
    assert template["spec"]["containers"][0]["ports"] == [{"name": port["targetPort"], "containerPort": 8481}]


def test_example_passes_a_server_side_dry_run_in_a_restricted_namespace_without_warnings(kubectl):
    objects = kustomize(ROOT / "manifests/examples/gateway")
    own = [each for each in objects if each["metadata"]["labels"].get("app.kubernetes.io/name") == names.GATEWAY]

    done = kubectl("apply", "--dry-run=server", "--filename=-", input=yaml.safe_dump_all(own))

    assert f"deployment.apps/{names.GATEWAY} created" in done.stdout
    assert done.stderr == ""
