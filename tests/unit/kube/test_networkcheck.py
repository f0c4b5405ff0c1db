"""Tests the container of the network check, and how its status is read."""

import pytest

from sandberth.control.scheduling.requirements import requirements_of
from sandberth.kube import names
from sandberth.kube.podbuilding.building import build_pod
from sandberth.kube.podbuilding.networkcheck import NetworkCheck, hint_for_refusal
from sandberth.kube.resources.poddecoding import convert_pod
from tests.unit.sandbox_specs import a_sandbox, a_template

CHECK = NetworkCheck("tools.example/sandberth:1", ("10.96.0.7",))


def a_pod(check=CHECK, main=None, **fields):
    spec = {"containers": [{"name": "main", **(main or {})}], **fields}
    check.add_to(spec)
    return {"metadata": {"labels": {names.NETWORK_LABEL: "Isolated"}}, "spec": spec}


def check_of(pod):
    return pod["spec"]["initContainers"][0]


@pytest.mark.parametrize(
    ("of_pod", "of_main", "expected"),
    [
        (None, None, {"runAsNonRoot": True}),
        ({}, {"runAsUser": 1000, "runAsGroup": 2000}, {"runAsNonRoot": True, "runAsUser": 1000, "runAsGroup": 2000}),
        ({}, {"runAsUser": 0}, {"runAsNonRoot": False, "runAsUser": 0}),
        ({"runAsUser": 0}, {}, {"runAsNonRoot": False}),
        ({"runAsUser": 0}, {"runAsUser": 7}, {"runAsNonRoot": True, "runAsUser": 7}),
        ("malformed", {"runAsUser": None}, {"runAsNonRoot": True}),
    ],
)
def test_check_runs_as_the_user_and_group_of_the_main_container(of_pod, of_main, expected):
    context = check_of(a_pod(main={"securityContext": of_main}, securityContext=of_pod))["securityContext"]

    assert {key: value for key, value in context.items() if key.startswith("runAs")} == expected
    assert (context["capabilities"], context["allowPrivilegeEscalation"]) == ({"drop": ["ALL"]}, False)


def test_pull_policy_of_the_check_follows_its_option_and_not_the_main_container():
    always = NetworkCheck(CHECK.image, CHECK.operator_addresses, names.PullPolicy.ALWAYS)

    assert check_of(a_pod(main={"imagePullPolicy": "Always"}))["imagePullPolicy"] == "IfNotPresent"
    assert check_of(a_pod(always))["imagePullPolicy"] == "Always"


def test_check_that_passes_on_silence_counts_as_none():
    stored = a_pod()
    check_of(stored)["command"][-3:] = ["8479", "10.96.0.7"]

    assert convert_pod(stored).is_unchecked
    assert not convert_pod(a_pod()).is_unchecked


@pytest.mark.parametrize("reason", ["ErrImagePull", "RegistryUnavailable", "SignatureValidationFailed"])
def test_failed_pull_of_the_check_is_a_failed_start_that_names_the_operators_image(reason):
    check = {"name": names.NETWORK_CHECK, "state": {"waiting": {"reason": reason, "message": "no"}}}

    pod = convert_pod(a_pod() | {"status": {"phase": "Pending", "initContainerStatuses": [check]}})

    assert pod.start_failure.startswith(f"{reason}: no; the network check needs the operator's image")


@pytest.mark.parametrize(
    ("refusal", "has_hint"),
    [
        ("ValidatingAdmissionPolicy 'p' with binding 'b' denied request: images must come from team.example", True),
        ('admission webhook "w" denied the request:\n\nrule failed: Unknown Registry', True),
        (f'admission webhook "w" denied the request: <{names.NETWORK_CHECK}> has a wrong imagePullPolicy', True),
        (f'admission webhook "w" denied the request: main runs as user 0; {names.NETWORK_CHECK} runs as user 0', False),
        ('pods "image-1" is forbidden: admission webhook "w" denied the request: the label team is missing', False),
        ('pods "image-1" is forbidden: exceeded quota: q', False),
    ],
)
def test_refusal_gets_a_hint_only_if_it_may_concern_the_check(refusal, has_hint):
    assert (CHECK.image in hint_for_refusal(a_pod(), refusal)) == has_hint
    assert hint_for_refusal({"spec": {"containers": []}}, refusal) == ""


def test_hosts_pod_gets_the_check_by_address_and_the_gateway_as_its_only_nameserver():
    spec = a_template() | {"network": "Hosts"}
    spec["podTemplate"]["spec"]["dnsConfig"] = {"options": [{"name": "edns0"}]}
    sandbox = a_sandbox(spec)
    closed = {"network": names.Network.HOSTS, "check": CHECK, "gateway": "10.96.0.53"}

    pod = build_pod(
        sandbox, 1, requirements_of(sandbox.spec), node_name="a", node_uid="u", overcommit_percent=100, **closed
    )

    assert "10.96.0.7" in check_of(pod)["command"]
    assert pod["spec"]["dnsPolicy"] == "None"
    assert pod["spec"]["dnsConfig"] == {"options": [{"name": "edns0"}], "nameservers": ["10.96.0.53"]}
    assert convert_pod(pod).nameservers == ("10.96.0.53",)
