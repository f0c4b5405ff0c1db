"""Tests how the Pod manifest is built from a Sandbox."""

import copy
import json
from typing import Any
from unittest.mock import ANY

import pytest

from sandberth.control.scheduling.requirements import requirements_of
from sandberth.kube import names
from sandberth.kube.podbuilding.building import base_pod_spec, build_pod
from sandberth.kube.resources.poddecoding import decode_pod
from tests.support.privileges import ROOT
from tests.unit.sandbox_specs import a_sandbox, a_template, an_image

RESTRICTED = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}


def _pod(spec: dict[str, Any], *, overcommit_percent: int = 400, **metadata: Any) -> dict[str, Any]:
    sandbox = a_sandbox(spec, **metadata)
    return build_pod(
        sandbox,
        2,
        requirements_of(sandbox.spec),
        node_name="node-a",
        node_uid="n-1",
        overcommit_percent=overcommit_percent,
    )


# --- Pod metadata and spec ---


def test_pod_built_for_a_sandbox_has_the_sandbox_as_its_owner_and_is_bound_to_the_chosen_node() -> None:
    pod = _pod(an_image(cpu="1500m"))

    assert pod["metadata"] == {
        "name": "box",
        "namespace": "home",
        "labels": {names.ATTEMPT_LABEL: "u-1.2"},
        "annotations": {
            "karpenter.sh/do-not-disrupt": "true",
            "cluster-autoscaler.kubernetes.io/safe-to-evict": "false",
            names.NOMINAL_CPU_ANNOTATION: "1500m",
            names.NOMINAL_MEMORY_ANNOTATION: "1Gi",
            names.NODE_UID_ANNOTATION: "n-1",
            names.OVERCOMMIT_ANNOTATION: "400",
            names.GENERATION_ANNOTATION: "3",
            names.INIT_CONTAINERS_ANNOTATION: "",
            names.SPEC_ANNOTATION: ANY,
        },
        "ownerReferences": [
            {
                "apiVersion": names.API_VERSION,
                "kind": "Sandbox",
                "name": "box",
                "uid": "u-1",
                "controller": True,
                "blockOwnerDeletion": True,
            }
        ],
    }
    assert pod["spec"]["nodeName"] == "node-a"


def test_pod_labels_and_annotations_from_the_pod_template_override_those_of_the_sandbox() -> None:
    spec = a_template()
    spec["podTemplate"]["metadata"] = {"labels": {"a": "pod"}, "annotations": {"n": "pod"}}

    pod = _pod(
        spec,
        labels={"a": "sandbox", "b": "sandbox"},
        annotations={"n": "sandbox", "kubectl.kubernetes.io/last-applied-configuration": "{}", "m": "sandbox"},
    )

    assert pod["metadata"]["labels"] == {"a": "pod", "b": "sandbox", names.ATTEMPT_LABEL: "u-1.2"}
    annotations = pod["metadata"]["annotations"]
    assert (annotations["n"], annotations["m"]) == ("pod", "sandbox")
    assert not any("kubectl" in key for key in annotations)


def test_sandbox_metadata_cannot_override_reserved_pod_labels_and_annotations() -> None:
    pod = _pod(
        an_image(),
        labels={names.ATTEMPT_LABEL: "forged"},
        annotations={names.NODE_UID_ANNOTATION: "forged", names.NOMINAL_CPU_ANNOTATION: "forged"},
    )

    assert pod["metadata"]["labels"][names.ATTEMPT_LABEL] == "u-1.2"
    assert pod["metadata"]["annotations"][names.NODE_UID_ANNOTATION] == "n-1"
    assert pod["metadata"]["annotations"][names.NOMINAL_CPU_ANNOTATION] == "1"


def test_pod_has_no_cpu_and_memory_annotations_if_its_sandbox_sets_a_pod_template_but_not_spec_resources() -> None:
    annotations = _pod(a_template({"resources": {"requests": {"cpu": "1"}}}))["metadata"]["annotations"]

    assert names.NOMINAL_CPU_ANNOTATION not in annotations
    assert names.NOMINAL_MEMORY_ANNOTATION not in annotations


def test_pod_is_annotated_with_the_sandbox_size_if_the_sandbox_sets_both_spec_resources_and_a_pod_template() -> None:
    annotations = _pod(a_template() | {"resources": {"cpu": "2", "memory": "4Gi"}})["metadata"]["annotations"]

    assert annotations[names.NOMINAL_CPU_ANNOTATION] == "2"
    assert annotations[names.NOMINAL_MEMORY_ANNOTATION] == "4Gi"


@pytest.mark.parametrize(
    ("cpu", "percent", "request_cpu"),
    [
        ("1", 400, "250m"),
        ("1", 300, "333m"),
        ("1m", 400, "1m"),
        ("7m", 400, "1m"),
        ("2", 100, "2"),
        ("2", 50, "2"),
        ("1e3", 10_000, "10"),
    ],
)
def test_cpu_request_of_a_sandbox_without_a_pod_template_is_divided_by_the_overcommit_ratio(
    cpu: str, percent: int, request_cpu: str
) -> None:
    (container,) = _pod(an_image(cpu=cpu), overcommit_percent=percent)["spec"]["containers"]

    assert container["resources"]["requests"]["cpu"] == request_cpu
    assert container["resources"]["limits"] == {"cpu": cpu, "memory": "1Gi"}
    assert container["resources"]["requests"]["memory"] == "1Gi"


def test_container_resources_of_a_pod_template_are_not_changed() -> None:
    resources = {"requests": {"cpu": "2"}, "limits": {"cpu": "4"}}

    (container,) = _pod(a_template({"resources": resources}))["spec"]["containers"]

    assert container["resources"] == resources


def test_ephemeral_storage_and_extended_resources_become_both_requests_and_limits() -> None:
    rarer = {"ephemeralStorage": "5Gi", "extended": {"example.com/gpu": "2"}}

    (container,) = _pod(an_image(resources=rarer))["spec"]["containers"]

    for amounts in (container["resources"]["requests"], container["resources"]["limits"]):
        assert amounts["ephemeral-storage"] == "5Gi"
        assert amounts["example.com/gpu"] == "2"


def test_pod_of_a_sandbox_without_a_pod_template_has_only_the_optional_fields_that_the_sandbox_sets() -> None:
    spec = _pod(
        an_image(
            command=["a"],
            args=["b"],
            env=[{"name": "E", "value": ""}],
            ports=[{"containerPort": 80}],
            imagePullSecrets=[{"name": "s"}],
            serviceAccountName="robot",
        )
    )["spec"]
    bare = _pod(an_image())["spec"]

    (container,) = spec["containers"]
    assert container["command"] == ["a"]
    assert container["args"] == ["b"]
    assert container["env"] == [{"name": "E", "value": ""}]
    assert container["ports"][0]["containerPort"] == 80
    assert spec["imagePullSecrets"] == [{"name": "s"}]
    assert spec["serviceAccountName"] == "robot"
    assert set(bare["containers"][0]) == {"name", "image", "resources", "securityContext"}
    assert set(bare) == {
        "containers",
        "restartPolicy",
        "automountServiceAccountToken",
        "securityContext",
        "nodeName",
    }


def test_build_pod_does_not_modify_the_sandbox() -> None:
    sandbox = a_sandbox(a_template(initContainers=[{"name": "i", "image": "b"}], nodeSelector={"a": "b"}))
    before = copy.deepcopy(sandbox)
    requirements = requirements_of(sandbox.spec)

    build_pod(sandbox, 1, requirements, node_name="n", node_uid="u", overcommit_percent=400)

    assert sandbox == before


# --- Security defaults ---


def test_sandbox_without_a_pod_template_gets_secure_pod_defaults() -> None:
    spec = base_pod_spec(a_sandbox(an_image()).spec)

    assert spec["automountServiceAccountToken"] is False
    assert spec["securityContext"] == {"seccompProfile": {"type": "RuntimeDefault"}}
    assert spec["restartPolicy"] == "Never"
    assert spec["containers"][0]["securityContext"] == ROOT


def test_pod_template_gets_secure_defaults_only_for_unset_fields() -> None:
    spec = base_pod_spec(
        a_sandbox(
            a_template(
                {"securityContext": {"runAsUser": 5}},
                initContainers=[{"name": "i", "image": "b"}],
                securityContext={"fsGroup": 5},
                restartPolicy="OnFailure",
            )
        ).spec
    )

    assert spec["restartPolicy"] == "OnFailure"
    assert spec["automountServiceAccountToken"] is False
    assert spec["securityContext"] == {"seccompProfile": {"type": "RuntimeDefault"}, "fsGroup": 5}
    assert spec["containers"][0]["securityContext"] == {"runAsUser": 5, **RESTRICTED}
    assert spec["initContainers"][0]["securityContext"] == RESTRICTED


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({"capabilities": {"drop": []}}, {"allowPrivilegeEscalation": False, "capabilities": {"drop": []}}),
        ({"capabilities": {"add": ["SYS_ADMIN"]}}, {"capabilities": {"drop": ["ALL"], "add": ["SYS_ADMIN"]}}),
        ({"allowPrivilegeEscalation": True}, {"allowPrivilegeEscalation": True, "capabilities": {"drop": ["ALL"]}}),
        ({"privileged": True}, {"privileged": True}),
        ({"windowsOptions": {"hostProcess": False}}, {"windowsOptions": {"hostProcess": False}}),
        (
            {"capabilities": {"add": 5}},
            {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"], "add": 5}},
        ),
        ({"capabilities": "all"}, {"allowPrivilegeEscalation": False, "capabilities": "all"}),
        (None, RESTRICTED),
    ],
)
def test_explicit_container_security_context_overrides_the_defaults(given: Any, expected: dict[str, Any]) -> None:
    spec = base_pod_spec(a_sandbox(a_template({"securityContext": given})).spec)

    assert spec["containers"][0]["securityContext"] == expected


def test_a_windows_pod_gets_no_seccomp_profile() -> None:
    assert "securityContext" not in base_pod_spec(a_sandbox(a_template(os={"name": "windows"})).spec)


@pytest.mark.parametrize(
    "pod",
    [
        {"initContainers": ["text"]},
        {"containers": [{"name": "main", "securityContext": "text"}]},
        {"initContainers": ["text", 5]},
        {"initContainers": "text"},
        {"securityContext": ["text"]},
    ],
)
def test_malformed_template_fields_are_passed_on_unchanged_for_the_api_server_to_reject(pod: dict[str, Any]) -> None:
    spec = {"podTemplate": {"spec": {"containers": [{"name": "main"}], **pod}}}

    built = base_pod_spec(a_sandbox(spec).spec)

    for key, value in pod.items():
        assert built[key] == value


# --- Low ports ---

LOW_PORTS = [{"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}]
SETUID_IMAGE = an_image() | {"allowPrivilegeEscalation": True}


def _setuid_template(**fields: Any) -> dict[str, Any]:
    container = {"name": "main", "image": "busybox", "securityContext": {"allowPrivilegeEscalation": True}}
    return {"podTemplate": {"spec": {"containers": [container], **fields}}}


@pytest.mark.parametrize(
    ("spec", "sysctls"),
    [
        (SETUID_IMAGE, LOW_PORTS),
        (_setuid_template(), LOW_PORTS),
        (an_image(), None),
        (a_template(), None),
        (SETUID_IMAGE | {"runtimeClassName": "gvisor"}, None),
        (_setuid_template(hostNetwork=True), None),
        (_setuid_template(securityContext={"sysctls": []}), []),
    ],
)
def test_pod_with_privilege_escalation_opens_low_ports_where_that_cannot_stop_its_start(spec, sysctls) -> None:
    assert _pod(spec)["spec"]["securityContext"].get("sysctls") == sysctls


NO_PINGS = {"name": "net.ipv4.ping_group_range", "value": "1 0"}
SYN_COOKIES = {"name": "net.ipv4.tcp_syncookies", "value": "0"}


@pytest.mark.parametrize("network", ["Isolated", "Internet", "Hosts"])
@pytest.mark.parametrize(
    ("spec", "sysctls"),
    [
        (an_image(), [NO_PINGS]),
        (SETUID_IMAGE, [*LOW_PORTS, NO_PINGS]),
        (_setuid_template(securityContext={"sysctls": [SYN_COOKIES]}), [SYN_COOKIES, NO_PINGS]),
        (_setuid_template(securityContext={"sysctls": [NO_PINGS | {"value": "0 9999"}]}), [NO_PINGS]),
        (_setuid_template(securityContext={"sysctls": [{"name": "net/ipv4/ping_group_range"}]}), [NO_PINGS]),
        (_setuid_template(securityContext={"sysctls": ["malformed"]}), ["malformed", NO_PINGS]),
        (_setuid_template(securityContext={"sysctls": "malformed"}), "malformed"),
        (_setuid_template(os={"name": "windows"}, securityContext={}), None),
        (SETUID_IMAGE | {"runtimeClassName": "gvisor"}, None),
    ],
)
def test_closed_pod_gets_no_ping_sockets_where_that_cannot_stop_its_start(network, spec, sysctls) -> None:
    assert _pod(spec | {"network": network})["spec"]["securityContext"].get("sysctls") == sysctls


def test_low_ports_stay_out_of_the_spec_by_which_pools_match() -> None:
    assert "sysctls" not in base_pod_spec(a_sandbox(_setuid_template()).spec)["securityContext"]


def test_warm_pod_has_another_identity_with_a_sysctl() -> None:
    def identity(**context: Any) -> int:
        pod = _pod(an_image())
        labels = {names.POOL_LABEL: "box", names.WARM_LABEL: "digest"}
        pod["metadata"] |= {"uid": "p-1", "resourceVersion": "1", "labels": labels}
        pod["metadata"]["ownerReferences"][0]["kind"] = names.SANDBOXPOOL_KIND
        pod["spec"]["securityContext"] |= context
        return decode_pod(json.dumps(pod).encode()).warm.identity

    assert identity(sysctls=[{"name": "net.ipv4.tcp_syncookies", "value": "0"}]) != identity()
