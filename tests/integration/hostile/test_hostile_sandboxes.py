"""Huge, unusual or invalid Sandboxes either run or report an error, and never block other Sandboxes."""

import json
from collections.abc import Mapping
from typing import Any

import pytest

from sandberth.kube import names
from tests.integration.support.applying import (
    CONTAINERS,
    Kubectl,
    a_sandbox,
    a_template_spec,
    an_image_spec,
    refusal_of,
)
from tests.integration.support.harness import AuditLog, Objects, OperatorProgram, wait_for
from tests.integration.support.node_group import NodeGroup, condition
from tests.integration.support.sandboxes import Sandboxes
from tests.integration.support.stored import schema_disabled

pytestmark = pytest.mark.integration
UNICODE = "naïve – 雨 👩‍🚀 \u202eמימין לשמאל\u202c \t\n end"


@pytest.fixture
def sandboxes(operator: OperatorProgram, objects: Objects, namespace: str) -> Sandboxes:
    return Sandboxes(objects, namespace)


# --- size ---

HUGE: dict[str, dict[str, Any]] = {
    "an argument of a megabyte": an_image_spec("100m", "64Mi", args=["x" * 1_000_000]),
    "5,000 variables": a_template_spec(
        containers=[{**CONTAINERS[0], "env": [{"name": f"V{n}", "value": "x" * 200} for n in range(5000)]}]
    ),
    "500 containers": a_template_spec(containers=[{**CONTAINERS[0], "name": f"c{n}"} for n in range(500)]),
}


@pytest.mark.parametrize("spec", HUGE.values(), ids=HUGE.keys())
def test_sandbox_with_a_huge_spec_runs_untruncated_and_can_still_be_patched(
    sandboxes: Sandboxes, kubectl: Kubectl, spec: dict[str, Any]
) -> None:
    kubectl("create", "-f", "-", input=a_sandbox(sandboxes.namespace, spec, "huge"))
    sandboxes.apply("other")

    sandboxes.has_phase("Running", "other")
    sandboxes.has_phase("Running", "huge", 60)
    pod = sandboxes.pod("huge")
    assert pod is not None
    wanted = spec["podTemplate"]["spec"]["containers"] if "podTemplate" in spec else [spec]
    assert [len(json.dumps(c.get("args") or c.get("env") or "")) for c in pod["spec"]["containers"]] == [
        len(json.dumps(c.get("args") or c.get("env") or "")) for c in wanted
    ]
    # Patching a Sandbox's lifetime makes the CRD's immutability rules compare the whole spec with the old one.
    sandboxes.patch("huge", spec={"lifetime": {"ttlSecondsAfterFinished": 60}})


def test_thousands_of_sandbox_labels_and_annotations_are_copied_to_the_pod(sandboxes: Sandboxes) -> None:
    labels = {f"team-{number}.example.com/label": f"value-{number}" for number in range(3000)}
    annotations = {f"note-{number}": "n" * 40 for number in range(3000)}

    sandboxes.apply("labelled", metadata={"labels": labels, "annotations": annotations})
    sandboxes.apply("other")

    sandboxes.has_phase("Running", "other")
    sandboxes.has_phase("Running", "labelled", 60)
    pod = sandboxes.pod("labelled")
    assert pod is not None
    assert pod["metadata"]["labels"].items() >= labels.items()
    assert pod["metadata"]["annotations"].items() >= annotations.items()


def test_sandbox_reports_the_api_error_when_its_pod_annotations_exceed_the_size_limit(sandboxes: Sandboxes) -> None:
    sandboxes.apply("full", metadata={"annotations": {"note": "n" * (256 * 1024 - 4)}})
    sandboxes.apply("other")

    sandboxes.has_phase("Running", "other")
    sandboxes.has_reason("Placed", "InvalidPod", "full")
    assert "metadata.annotations: Too long" in sandboxes.message("Placed", "full")


def test_sandbox_too_large_to_store_is_rejected_and_others_still_run(
    sandboxes: Sandboxes, kubectl: Kubectl, operator: OperatorProgram
) -> None:
    spec = an_image_spec("100m", "64Mi", args=["x" * 4_000_000])

    result = kubectl("create", "-f", "-", input=a_sandbox(sandboxes.namespace, spec, "huge"), check=False)

    assert "too large" in result.stderr
    sandboxes.apply("other")
    sandboxes.has_phase("Running", "other")


# --- unicode ---


def test_unicode_in_args_env_and_annotations_reaches_the_pod_unchanged(sandboxes: Sandboxes) -> None:
    text = UNICODE
    spec = an_image_spec("100m", "64Mi", args=[text], env=[{"name": "TEXT", "value": text}])

    sandboxes.apply("box", spec, annotations={"note": text})
    sandboxes.has_phase("Running")

    pod = sandboxes.pod()
    assert pod is not None
    container = pod["spec"]["containers"][0]
    assert (container["args"], container["env"][0]["value"]) == ([text], text)
    assert pod["metadata"]["annotations"]["note"] == text


REFUSED: dict[str, tuple[dict[str, Any], str]] = {
    "a preferred node in another script": ({"placement": {"preferredNode": "nöde"}}, "spec.placement.preferredNode"),
    "an architecture in another script": ({"placement": {"architecture": "ａｍｄ64"}}, "spec.placement.architecture"),
    "a selector in another script": ({"placement": {"nodeSelector": {"a": "ü"}}}, "spec.placement.nodeSelector.a"),
    "CPU in another script": ({"resources": {"cpu": "٣", "memory": "1Gi"}}, "spec.resources.cpu"),
    "wide CPU": ({"resources": {"cpu": "３", "memory": "1Gi"}}, "spec.resources.cpu"),
    "memory with a micro sign": ({"resources": {"cpu": 1, "memory": "5µ"}}, "spec.resources.memory"),
}


@pytest.mark.parametrize(("fields", "field"), REFUSED.values(), ids=REFUSED.keys())
def test_error_names_the_field_if_a_sandbox_has_non_ascii_text_in_its_node_constraints_cpu_or_memory(
    objects: Objects, namespace: str, fields: dict[str, Any], field: str
) -> None:
    message = refusal_of(objects, namespace, an_image_spec() | fields)

    assert f"{field}: Invalid value" in message or f"{field} in body should match" in message


def test_sandbox_status_reports_non_ascii_pod_template_keys_as_unknown_fields(sandboxes: Sandboxes) -> None:
    sandboxes.apply("box", a_template_spec(contaíners=[], containers=[{**CONTAINERS[0], "imäge": "x"}]))

    sandboxes.has_reason("Placed", "InvalidPod")
    assert 'unknown field "spec.containers[0].imäge"' in sandboxes.message("Placed")
    assert 'unknown field "spec.contaíners"' in sandboxes.message("Placed")


# --- quantities at the limits ---


def _requesting(**requests: object) -> dict[str, Any]:
    return a_template_spec(containers=[{**CONTAINERS[0], "resources": {"requests": requests}}])


AT_THE_LIMIT: dict[str, tuple[dict[str, Any], str, str]] = {
    "the most CPU": (an_image_spec("99999", "1Mi"), "NoEligibleNode", "OvercommitLimit"),
    "the most memory": (an_image_spec("1m", "1023Ti"), "NoEligibleNode", "InsufficientMemory"),
    "the most devices": (
        an_image_spec("1m", "1Mi")
        | {"resources": {"cpu": "1m", "memory": "1Mi", "extended": {"a.b/c": 1_000_000_000}}},
        "NoEligibleNode",
        "InsufficientExtendedResource",
    ),
    "a template of 2^63 - 1 millicores": (_requesting(cpu=f"{2**63 - 1}m"), "NoEligibleNode", "OvercommitLimit"),
    "a template of 2^63 - 1 bytes": (_requesting(memory=str(2**63 - 1)), "NoEligibleNode", "InsufficientMemory"),
    "a template beyond 2^63": (_requesting(memory="1e60"), "NoEligibleNode", "InsufficientMemory"),
    "an exponent of thousands": (_requesting(memory="1e9999"), "InvalidPod", "'1e9999' has an exponent beyond 64"),
    "a hundred digits": (_requesting(cpu="9" * 100), "InvalidPod", "is longer than 64 characters"),
    "NaN": (_requesting(cpu="NaN"), "InvalidPod", "'NaN' is not a quantity"),
    "a number of another type": (_requesting(cpu=[1]), "InvalidPod", "requests"),
    "a negative device": (_requesting(**{"a.b/c": -1}), "InvalidPod", "the request for a.b/c is negative"),
}


@pytest.mark.parametrize(("spec", "reason", "text"), AT_THE_LIMIT.values(), ids=AT_THE_LIMIT.keys())
def test_sandbox_with_an_extreme_resource_request_stays_pending_and_does_not_block_others(
    node_group: NodeGroup, spec: dict[str, Any], reason: str, text: str
) -> None:
    node_group.add_node(extended={"a.b/c": "1"})

    node_group.apply("giant", spec)
    node_group.apply("other")

    node_group.refused("giant", reason, text)
    node_group.running("other")


def test_sandbox_with_the_minimum_cpu_and_memory_runs(sandboxes: Sandboxes) -> None:
    sandboxes.apply("least", an_image_spec("1m", "1Mi"))

    assert sandboxes.has_phase("Running", "least")["resources"] == {"cpu": "1m", "memory": "1Mi"}


# --- stored objects that violate the schema ---

IMAGE = an_image_spec("100m", "64Mi")
STORED_SPECS: dict[str, tuple[object, str]] = {
    "spec-text": ("run it", "spec: "),
    "spec-empty": ({}, "spec: exactly one of image and podTemplate"),
    "both": ({**IMAGE, **a_template_spec()}, "spec: exactly one of image and podTemplate"),
    "image-number": ({**IMAGE, "image": 5}, "spec.image: "),
    "cpu-text": ({**IMAGE, "resources": {"cpu": "lots", "memory": "1Gi"}}, "spec.resources.cpu: cpu must be"),
    "cpu-nan": ({**IMAGE, "resources": {"cpu": "NaN", "memory": "1Gi"}}, "spec.resources.cpu: cpu must be"),
    "cpu-negative": ({**IMAGE, "resources": {"cpu": -1, "memory": "1Gi"}}, "spec.resources.cpu: cpu must be"),
    "cpu-boolean": ({**IMAGE, "resources": {"cpu": True, "memory": "1Gi"}}, "spec.resources.cpu: "),
    "cpu-map": ({**IMAGE, "resources": {"cpu": {"cores": 1}, "memory": "1Gi"}}, "spec.resources.cpu: "),
    "cpu-missing": ({**IMAGE, "resources": {"memory": "1Gi"}}, "spec: resources.cpu and resources.memory"),
    "memory-null": ({**IMAGE, "resources": {"cpu": 1, "memory": None}}, "spec: resources.cpu and resources.memory"),
    "env-text": ({**IMAGE, "env": "A=1"}, "spec.env: "),
    "env-nameless": ({**IMAGE, "env": [{"value": "1"}]}, "spec.env.0.name: "),
    "port-zero": ({**IMAGE, "ports": [{"containerPort": 0}]}, "spec.ports.0.containerPort: "),
    "command-number": ({**IMAGE, "command": [1]}, "spec.command.0: "),
    "recovery": ({**IMAGE, "recovery": "Perhaps"}, "spec.recovery: "),
    "placement": ({**IMAGE, "placement": ["here"]}, "spec.placement: "),
    "deadline": ({**IMAGE, "lifetime": {"startDeadlineSeconds": -1}}, "spec.lifetime.startDeadlineSeconds: "),
    "shutdown": ({**IMAGE, "lifetime": {"shutdownTime": "soon"}}, "spec.lifetime.shutdownTime: "),
    "shutdown-year-0": ({**IMAGE, "lifetime": {"shutdownTime": "0000-01-01T00:00:00Z"}}, "spec.lifetime.shutdownTime"),
    "template-null": ({"podTemplate": {"spec": None}}, "spec.podTemplate.spec: "),
    "no-containers": ({"podTemplate": {"spec": {"containers": []}}}, "spec.podTemplate.spec: containers must list"),
    "container-number": ({"podTemplate": {"spec": {"containers": [1]}}}, "spec.podTemplate.spec: containers[0] must"),
    "template-labels": (
        {"podTemplate": {"metadata": {"labels": {"a": 1}}, "spec": {"containers": CONTAINERS}}},
        "spec.podTemplate.metadata.labels.a: ",
    ),
}
STORED_STATUSES: dict[str, tuple[object, str]] = {
    "status-text": ("fine", "status: "),
    "phase": ({"phase": "Confused"}, "status.phase: "),
    "restarts": ({"phase": "Running", "restarts": -1}, "status.restarts: "),
    "started": ({"phase": "Pending", "startedAt": "yesterday"}, "status.startedAt: "),
    "started-year-0": ({"phase": "Pending", "startedAt": "0000-01-01T00:00:00Z"}, "status.startedAt: "),
    "started-before-1": ({"phase": "Pending", "startedAt": "0001-01-01T00:00:00+14:00"}, "status.startedAt: "),
    "attempt": ({"phase": "Pending", "placement": {"attempt": "many"}}, "status.placement.attempt: "),
    "node": ({"phase": "Pending", "nodeName": ["a"]}, "status.nodeName: "),
    "conditions": ({"phase": "Pending", "conditions": "none"}, "status.conditions: "),
    "condition-number": ({"phase": "Pending", "conditions": [5]}, "status.conditions.0: "),
    "condition-typeless": ({"phase": "Pending", "conditions": [{"status": "True"}]}, "status.conditions.0.type: "),
    "view": ({"phase": "Pending", "placement": {"view": "clear"}}, "status.placement.view: "),
}


# REPAIRED names the Sandboxes that run anyway, because the operator overwrites their corrupt status.
REPAIRED = {"status-text", "conditions", "condition-number", "condition-typeless"}
REPAIRED |= {"attempt", "view"}  # The operator treats an unreadable `status.placement` as absent.
# UNWRITABLE names Sandboxes whose spec breaks the CRD's validation rules, so the API server rejects status writes.
# It would excuse an unchanged spec, but never takes one as unchanged whose template has fields without a schema.
UNWRITABLE = {"spec-text", "image-number", "both"}


def _stored(namespace: str, name: str, fields: Mapping[str, object]) -> str:
    metadata = {"name": name, "namespace": namespace}
    body = {"apiVersion": names.API_VERSION, "kind": names.SANDBOX_KIND, "metadata": metadata, "spec": IMAGE}
    return json.dumps({**body, **fields})


def test_operator_names_the_invalid_field_of_each_stored_sandbox_and_still_places_valid_ones(
    sandboxes: Sandboxes, operator: OperatorProgram, kubectl: Kubectl, audit: AuditLog
) -> None:
    sandboxes.apply("runs")
    before = sandboxes.has_phase("Running", "runs")
    operator.kill()
    with schema_disabled(kubectl, names.SANDBOX_KIND):
        for name, (spec, _) in STORED_SPECS.items():
            kubectl("create", "-f", "-", input=_stored(sandboxes.namespace, name, {"spec": spec}))
        for name, (status, _) in STORED_STATUSES.items():
            kubectl("create", "-f", "-", input=_stored(sandboxes.namespace, name, {}))
            _set_status(kubectl, sandboxes.namespace, name, status)
        _set_status(kubectl, sandboxes.namespace, "runs", {"restarts": -7})
    operator.restart()
    sandboxes.apply("good")

    sandboxes.has_phase("Running", "good")
    wanted = {name: text for name, (_, text) in (STORED_SPECS | STORED_STATUSES).items()} | {
        "runs": "status.restarts: "
    }

    def unreported() -> set[str]:
        reported = {name for name, text in wanted.items() if _reports_invalid(sandboxes, name, text)}
        return wanted.keys() - reported - UNWRITABLE - REPAIRED

    wait_for(lambda: not unreported(), 60, "all are reported")
    for name in REPAIRED:
        sandboxes.has_phase("Running", name)
    for name in UNWRITABLE:
        words = (f"Sandbox {sandboxes.namespace}/{name} cannot be read", wanted[name])
        wait_for(lambda w=words: operator.has_logged(*w), 60, f"the log tells of {name}")
    assert {pod["metadata"]["name"] for pod in sandboxes.objects.list("Pod", sandboxes.namespace)} == {
        "good",
        "runs",
        *REPAIRED,
    }
    assert sandboxes.status("runs")["nodeName"] == before["nodeName"]
    position = audit.position()
    for name in (*STORED_SPECS, *STORED_STATUSES, "runs"):
        sandboxes.delete(name)
        sandboxes.is_gone(name)
    ours = [write for write in audit.writes(position) if write.namespace == sandboxes.namespace]
    taken = {(write.verb, write.resource) for write in ours if write.code < 400 and write.name not in REPAIRED}
    # A Sandbox that has waited for 30 seconds gets an Event.
    assert taken <= {("delete", "pods"), ("create", "events")}
    assert "Traceback" not in operator.log.read_text()[operator.started_at :]


def _set_status(kubectl: Kubectl, namespace: str, name: str, status: object) -> None:
    body = json.dumps({"status": status})
    kubectl(
        "-n", namespace, "patch", "sandboxes.sandberth.dev", name, "--subresource=status", "--type=merge", "-p", body
    )


def _reports_invalid(sandboxes: Sandboxes, name: str, text: str) -> bool:
    placed = condition(sandboxes.status(name), "Placed")
    return placed.get("reason") == "InvalidPod" and text in placed["message"]


# --- other spellings of forbidden fields ---

MISSPELLED: dict[str, dict[str, Any]] = {
    **{key: {key: True} for key in ("host_network", "HostNetwork", "hostnetwork", "host_pid", "hostPid", "host_ipc")},
    "host_path": {"volumes": [{"name": "a", "host_path": {"path": "/data"}}]},
    "Volumes": {"Volumes": [{"name": "a", "hostPath": {"path": "/data"}}]},
    "security_context": {"containers": [{**CONTAINERS[0], "security_context": {"privileged": True}}]},
    "Privileged": {"containers": [{**CONTAINERS[0], "securityContext": {"Privileged": True}}]},
    "init_containers": {"init_containers": [{"name": "a", "image": "b", "securityContext": {"privileged": True}}]},
    "ephemeral_containers": {"ephemeral_containers": [{"name": "a", "image": "b"}]},
    "node_name": {"node_name": "node-1"},
    "scheduler_name": {"scheduler_name": "other"},
    "scheduling_gates": {"scheduling_gates": [{"name": "a.b/c"}]},
}


def test_forbidden_field_in_another_spelling_such_as_host_network_never_yields_a_pod(sandboxes: Sandboxes) -> None:
    """Admission checks only the exact spelling, so nothing on the way to the Pod may normalize a key."""
    keys = {f"box-{number}": key for number, key in enumerate(MISSPELLED)}

    for name, key in keys.items():
        sandboxes.apply(name, a_template_spec(**MISSPELLED[key]))

    for name, key in keys.items():
        sandboxes.has_reason("Placed", "InvalidPod", name)
        assert key in sandboxes.message("Placed", name)
    assert sandboxes.objects.list("Pod", sandboxes.namespace) == []


# --- templates of the wrong types ---

MISTYPED: dict[str, tuple[dict[str, Any], str]] = {
    "hostNetwork as a word": ({"hostNetwork": "yes"}, "hostNetwork"),
    "volumes as a word": ({"volumes": "none"}, "spec.volumes"),
    "volumes of numbers": ({"volumes": [5]}, "spec.volumes"),
    "initContainers as a number": (
        {"initContainers": 5},
        "podTemplate.spec: Expected `array | null`, got `int` - at `$.initContainers`",
    ),
    "initContainers of numbers": (
        {"initContainers": [5]},
        "podTemplate.spec: Expected `object`, got `int` - at `$.initContainers[0]`",
    ),
    "a context as a number": ({"initContainers": [{"name": "a", "securityContext": 5}]}, "securityContext"),
    "privileged as a word": (
        {"initContainers": [{"name": "a", "securityContext": {"privileged": "true"}}]},
        "privileged",
    ),
    "ephemeralContainers as a number": ({"ephemeralContainers": 5}, "spec.podTemplate.spec.ephemeralContainers"),
    "schedulingGates as a number": ({"schedulingGates": 5}, "spec.podTemplate.spec.schedulingGates"),
    "schedulerName as a number": ({"schedulerName": 5}, "spec.podTemplate.spec.schedulerName"),
    "nodeName as a number": ({"nodeName": 5}, "spec.podTemplate.spec.nodeName"),
}


@pytest.mark.parametrize(("fields", "field"), MISTYPED.values(), ids=MISTYPED.keys())
def test_pod_template_field_of_the_wrong_type_is_named_in_the_api_error_or_the_sandbox_status(
    sandboxes: Sandboxes, kubectl: Kubectl, fields: dict[str, Any], field: str
) -> None:
    manifest = a_sandbox(sandboxes.namespace, a_template_spec(**fields), "mistyped")

    result = kubectl("create", "-f", "-", input=manifest, check=False)

    if result.returncode:
        assert field in result.stderr
    else:
        sandboxes.has_reason("Placed", "InvalidPod", "mistyped")
        assert field in sandboxes.message("Placed", "mistyped")
    sandboxes.apply("other")
    sandboxes.has_phase("Running", "other")
