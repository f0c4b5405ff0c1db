"""`sandberth doctor` finds what leaves a closed Sandbox open."""

import pytest

from sandberth.cli.doctor.checks.finding import Severity
from sandberth.cli.doctor.checks.network import check_network
from sandberth.kube import names
from sandberth.kube.resources.network import build_policy, policy_specs
from tests.support.doctor import FORBIDDEN, a_sandbox_pod, a_waiting_sandbox, an_installation

OWN = [build_policy("team", name, spec) for name, spec in policy_specs((4,)).items()]
POD = {"metadata": {"name": "box", "namespace": "team", "labels": {names.NETWORK_LABEL: "Isolated", "job": "7"}}}
CLOSED = {"matchLabels": {names.NETWORK_LABEL: "Isolated"}}
NOT_CLOSED = {"matchExpressions": [{"key": names.NETWORK_LABEL, "operator": "DoesNotExist"}]}
TO_SERVER = [{"to": [{"podSelector": {"matchLabels": {"app": "server"}}}]}]


def a_policy(namespace="team", **spec):
    return build_policy(namespace, "extra", {"podSelector": {}, "policyTypes": ["Ingress", "Egress"], **spec})


def findings(**changes):
    return list(check_network(an_installation(**{"closed_pods": [POD], "network_policies": OWN, **changes})))


@pytest.mark.parametrize(
    ("policy", "severity"),
    [
        (a_policy(egress=[{}]), Severity.WARNING),
        (a_policy(ingress=[{}]), Severity.WARNING),
        (a_policy(egress=TO_SERVER), Severity.WARNING),
        (a_policy(egress=[{}], podSelector={"matchLabels": {"job": "7"}}), Severity.WARNING),
        (a_policy(egress=[{}], podSelector=CLOSED), Severity.WARNING),
        (a_policy(egress=TO_SERVER, podSelector=CLOSED), Severity.OK),
        (a_policy(egress=[{}], podSelector=NOT_CLOSED), Severity.OK),
        (a_policy(egress=[{}], podSelector={"matchLabels": {"job": "8"}}), Severity.OK),
        (a_policy(egress=[{}], policyTypes=["Ingress"]), Severity.OK),
        (a_policy("elsewhere", egress=[{}]), Severity.OK),
        (a_policy(), Severity.OK),
    ],
)
def test_doctor_warns_about_a_network_policy_that_accidentally_opens_up_a_closed_pod(policy, severity):
    assert [each.severity for each in findings(network_policies=[*OWN, policy])] == [severity]


def test_doctor_warns_about_a_policy_that_would_expose_closed_pods_even_if_none_exist_yet():
    (finding,) = findings(closed_pods=[], network_policies=[*OWN, a_policy(egress=[{}])])

    assert (finding.severity, "team/extra" in finding.message) == (Severity.WARNING, True)


def test_doctor_reports_an_error_if_the_network_policy_for_a_network_isolated_pod_is_missing():
    (finding,) = findings(network_policies=[])

    assert (finding.severity, names.ISOLATED_POLICY in finding.message) == (Severity.ERROR, True)


@pytest.mark.parametrize(
    ("pods", "severity"),
    [
        pytest.param([a_sandbox_pod()], Severity.ERROR, id="no network label"),
        pytest.param([a_sandbox_pod(labels=None)], Severity.ERROR, id="no label at all"),
        pytest.param([a_sandbox_pod(labels=POD["metadata"]["labels"])], Severity.OK, id="closed"),
        pytest.param(FORBIDDEN, Severity.SKIPPED, id="not listed"),
        pytest.param([], Severity.OK, id="deleted meanwhile"),
        pytest.param([a_sandbox_pod(owner="namesake")], Severity.OK, id="replaced meanwhile"),
        pytest.param([a_sandbox_pod(attempt=2)], Severity.OK, id="resumed with another network"),
    ],
)
def test_doctor_calls_an_isolated_sandbox_open_only_if_it_sees_its_pod_without_the_label(pods, severity):
    status = {"phase": "Running", "podName": "box", "placement": {"attempt": 1}}
    sandbox = a_waiting_sandbox() | {"spec": {"network": "Isolated"}, "status": status}

    assert findings(sandboxes=[sandbox], sandbox_pods=pods, closed_pods=[])[0].severity is severity


@pytest.mark.parametrize("key", [names.MINIMUM_NETWORK_LABEL, names.ALLOW_INTERNET_LABEL])
def test_doctor_warns_about_an_invalid_value_in_a_sandberth_label_of_a_namespace(key):
    finding = findings(namespaces=[{"metadata": {"name": "team", "labels": {key: "yes"}}}])[0]

    assert (finding.severity, key in finding.message) == (Severity.WARNING, True)


def test_doctor_reports_being_unable_to_read_network_policies_only_if_closed_pods_exist():
    assert [each.severity for each in findings(network_policies=FORBIDDEN)] == [Severity.SKIPPED]
    assert findings(network_policies=FORBIDDEN, closed_pods=[]) == []


@pytest.mark.parametrize("ip_versions", [(4,), (6,), (4, 6)])
def test_doctor_accepts_the_internet_policy_with_any_address_families(ip_versions):
    own = [build_policy("team", name, spec) for name, spec in policy_specs(ip_versions).items()]

    assert [each.severity for each in findings(network_policies=own)] == [Severity.OK]


def a_vpc_cni(mode="strict", **env):
    env = [{"name": name, "value": value} for name, value in {"NETWORK_POLICY_ENFORCING_MODE": mode, **env}.items()]
    return {"spec": {"template": {"spec": {"containers": [{"env": env}, {"args": []}]}}}}


def a_live_pod(name, network=None, namespace="team"):
    labels = {names.NETWORK_LABEL: network} if network else None
    return {"metadata": {"name": name, "namespace": namespace, "labels": labels}}


@pytest.mark.parametrize(
    ("other", "is_shared"),
    [
        (a_live_pod("job-2", "Internet"), True),
        (a_live_pod("job-2"), True),
        (a_live_pod("job"), True),
        (a_live_pod("job-2", "Isolated"), False),
        (a_live_pod("job-2", namespace="elsewhere"), False),
        (a_live_pod("job-1-0"), False),
    ],
)
def test_doctor_names_pods_that_share_rules_but_not_a_network_under_the_vpc_cni(other, is_shared):
    pods = [a_live_pod("job-1", "Isolated"), other]

    problems = findings(vpc_cni=a_vpc_cni(), live_pods=pods)[1:]

    assert [(each.severity, "team/job-1 (Isolated) and team/job" in each.message) for each in problems] == (
        [(Severity.ERROR, True)] if is_shared else []
    )
    assert findings(live_pods=pods)[1:] == []


@pytest.mark.parametrize(
    ("plugin", "expected"),
    [
        (a_vpc_cni("standard"), [Severity.WARNING]),
        (a_vpc_cni(ENABLE_IPv6="true"), [Severity.ERROR]),
        (a_vpc_cni(ENABLE_IPv6="true", ENABLE_V4_EGRESS="false"), []),
        (a_vpc_cni(ENABLE_V6_EGRESS="true"), [Severity.ERROR]),
        (FORBIDDEN, [Severity.SKIPPED]),
    ],
)
def test_doctor_reports_vpc_cni_settings_that_open_sandboxes_only_if_closed_ones_are_used(plugin, expected):
    assert [each.severity for each in findings(vpc_cni=plugin, closed_pods=[])[1:]] == expected
    assert findings(vpc_cni=plugin, closed_pods=[], network_policies=[]) == []
