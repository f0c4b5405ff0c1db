"""Tests validation and serialisation of the API models, and the fields that a Pod template may not set."""

from datetime import UTC, datetime
from typing import Any

import pytest
from pydantic import ValidationError

from sandberth.kube.podbuilding.template import (
    ignored_preferences,
    parse_host_features,
    refusals,
    sandbox_refusals,
    scheduler_features,
)
from sandberth.kube.resources.nodecapacity import NodeCapacity
from sandberth.kube.resources.objects import MAX_MESSAGE_LENGTH, Condition, describe
from sandberth.kube.resources.reportlines import format_line, parse_line
from sandberth.kube.resources.sandbox import Decision, Sandbox, SandboxSpec, SandboxStatus

MOMENT = datetime(2030, 1, 2, 3, 4, 5, 678, tzinfo=UTC)


def a_sandbox(spec: dict[str, Any] | None = None, **metadata: Any) -> dict[str, Any]:
    return {
        "metadata": {"name": "box", "namespace": "lab", "uid": "u-1", "generation": 2, **metadata},
        "spec": spec or an_image_spec(),
    }


def an_image_spec(**fields: Any) -> dict[str, Any]:
    return {"image": "busybox:1.36", "resources": {"cpu": 1, "memory": "1Gi"}, **fields}


def a_template(**pod_fields: Any) -> SandboxSpec:
    return SandboxSpec.model_validate({"podTemplate": {"spec": {"containers": [{"name": "main"}], **pod_fields}}})


def refusal_of(spec: dict[str, Any]) -> str:
    with pytest.raises(ValidationError) as caught:
        Sandbox.from_object(a_sandbox(spec))
    return describe(caught.value)


def test_parsing_a_sandbox_fills_in_defaults_for_omitted_fields() -> None:
    sandbox = Sandbox.from_object(a_sandbox(labels={"team": "x"}, resourceVersion="7"))

    assert (sandbox.name, sandbox.namespace, sandbox.uid) == ("box", "lab", "u-1")
    assert (sandbox.generation, sandbox.resource_version, sandbox.labels) == (2, "7", {"team": "x"})
    assert sandbox.attempt_id(3) == "u-1.3"
    assert sandbox.deletion_timestamp is None
    assert sandbox.spec.recovery == "Never"
    assert sandbox.spec.lifetime.start_deadline_seconds == 600
    assert sandbox.status == SandboxStatus()


@pytest.mark.parametrize(
    ("given", "kept"), [(1, "1"), (2.0, "2"), (0.5, "0.5"), ("0.5", "0.5"), ("1e3", "1e3"), ("12e-3", "12e-3")]
)
def test_sandbox_cpu_is_stored_as_a_quantity_string(given: object, kept: str) -> None:
    sandbox = Sandbox.from_object(a_sandbox({"image": "b", "resources": {"cpu": given, "memory": "1Gi"}}))

    assert sandbox.spec.resources.cpu == kept


@pytest.mark.parametrize("cpu", ["", "-1", -1, 0, "0", "1GiB", "1.5e", "abc", "1E", "100k", "129e6", True, None, []])
def test_invalid_sandbox_cpu_error_names_the_field(cpu: object) -> None:
    assert "resources.cpu" in refusal_of({"image": "b", "resources": {"cpu": cpu, "memory": "1Gi"}})


@pytest.mark.parametrize("memory", ["", "-1", 0, "1GiB", "1.5e", "1E", "1Pi", 1000, float("nan"), float("inf")])
def test_invalid_sandbox_memory_error_names_the_field(memory: object) -> None:
    assert "spec.resources.memory: " in refusal_of({"image": "b", "resources": {"cpu": 1, "memory": memory}})


@pytest.mark.parametrize("memory", ["129e6", "128974848000m", "1Mi", "1023Ti", 2**30])
def test_sandbox_memory_accepts_every_valid_quantity_format(memory: object) -> None:
    sandbox = Sandbox.from_object(a_sandbox({"image": "b", "resources": {"cpu": 1, "memory": memory}}))

    assert sandbox.spec.resources.memory == str(memory)


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ({"recovery": "Never"}, "spec: exactly one of image and podTemplate must be set"),
        (
            an_image_spec(podTemplate={"spec": {"containers": [{}]}}),
            "spec: exactly one of image and podTemplate must be set",
        ),
        ({"image": "b"}, "spec: resources.cpu and resources.memory are required with image"),
        ({"podTemplate": {"spec": {"containers": []}}}, "spec.podTemplate.spec: containers must list at least one"),
        ({"podTemplate": {"spec": {"containers": None}}}, "spec.podTemplate.spec: containers must list at least one"),
        ({"podTemplate": {"spec": {"containers": "main"}}}, "spec.podTemplate.spec: containers must list at least one"),
        ({"podTemplate": {"spec": {"containers": [{}, 1]}}}, "spec.podTemplate.spec: containers[1] must be an object"),
        ({"podTemplate": {"spec": {"containers": [{}]}}, "args": ["a"]}, "belong to image"),
        (an_image_spec(resources={"cpu": 1, "memory": "1Gi", "extended": {"gpu": 1}}), "spec.resources.extended: an"),
        (
            an_image_spec(resources={"cpu": 1, "memory": "1Gi", "extended": {"a.b/c": "0.5"}}),
            "spec.resources.extended.a.b/c: an extended resource must be a whole number",
        ),
        (an_image_spec(lifetime={"shutdownTime": "2030-01-01T00:00:00"}), "spec.lifetime.shutdownTime: "),
        (an_image_spec(ports=[{"containerPort": 0}]), "spec.ports.0.containerPort: "),
    ],
)
def test_invalid_sandbox_spec_is_rejected_with_an_error_that_names_the_field(
    spec: dict[str, Any], message: str
) -> None:
    assert message in refusal_of(spec)


def test_several_validation_errors_are_joined_into_one_line() -> None:
    text = refusal_of({"image": "b", "resources": {"cpu": 0, "memory": 0}})

    assert "spec.resources.cpu: " in text
    assert "; spec.resources.memory: " in text
    assert "\n" not in text


def test_sandbox_model_ignores_unknown_fields() -> None:
    obj = {**a_sandbox({**an_image_spec(), "later": 1}), "status": {"phase": "Running", "later": {"a": 1}}}

    assert Sandbox.from_object(obj).status.phase == "Running"


def test_sandbox_status_survives_a_round_trip_through_the_api_format() -> None:
    status = SandboxStatus(
        phase="Running",
        pod_ip="10.0.0.1",
        started_at=MOMENT,
        conditions=(Condition(type="Ready", status="True", reason="PodReady", last_transition_time=MOMENT),),
        placement=Decision(attempt=1, node="node-1", score=0.25, rejected={"Cordoned": 2}, decided_at=MOMENT),
    )

    written = status.to_api()

    assert (written["podIP"], written["startedAt"]) == ("10.0.0.1", "2030-01-02T03:04:05Z")
    assert "finishedAt" not in written
    assert SandboxStatus.model_validate(written) == status


def test_condition_message_longer_than_the_schema_allows_is_truncated() -> None:
    long = "x" * (MAX_MESSAGE_LENGTH + 1)

    condition = Condition(type="Placed", status="False", reason="InvalidPod", message=long, last_transition_time=MOMENT)

    assert len(condition.message) == MAX_MESSAGE_LENGTH


def test_nodecapacity_model_takes_the_node_uid_from_its_owner_reference() -> None:
    owner = {"apiVersion": "v1", "kind": "Node", "name": "node-1", "uid": "n-1"}

    owned = NodeCapacity.from_object({"metadata": {"name": "node-1", "ownerReferences": [owner]}})
    orphan = NodeCapacity.from_object({"metadata": {"name": "node-1"}})

    assert (owned.owner_node_uid, orphan.owner_node_uid) == ("n-1", None)
    assert owned.spec.unschedulable is False


def test_node_report_model_uses_the_api_field_names() -> None:
    report = {
        "epoch": 3,
        "sequence": 4,
        "intervalSeconds": 20,
        "reportedAt": "2030-01-01T00:00:00Z",
        "nodeUID": "n-1",
        "allocated": {"cpu": "1", "memory": "1Gi"},
        "sandboxes": ["u-1.1 1000 1073741824"],
    }

    read = NodeCapacity.from_object({"metadata": {"name": "n"}, "status": {"report": report}}).status.report

    assert read is not None
    assert (read.version, read.node_uid, read.complete, read.used) == ((3, 4), "n-1", True, None)
    assert read.to_api() == {**report, "complete": True, "pods": 0}


def test_sandbox_entry_of_a_node_report_is_unchanged_after_formatting_and_parsing() -> None:
    assert parse_line(format_line("u-1.2", 500, 1024)) == ("u-1.2", 500, 1024)


@pytest.mark.parametrize("line", ["", "a", "a 1", "a 1 2 3", "a 1m 2", "a -1 2", " 1 2", "a  1 2", "a ² 2"])
def test_error_for_a_malformed_sandbox_entry_in_a_node_report_quotes_the_entry(line: str) -> None:
    with pytest.raises(ValueError, match="not `<attempt id>") as caught:
        parse_line(line)

    assert repr(line) in str(caught.value)


PRIVILEGED = {"name": "evil", "securityContext": {"privileged": True}}


@pytest.mark.parametrize(
    ("pod_fields", "refusal"),
    [
        ({"hostNetwork": True}, "hostNetwork is not allowed in a Sandbox"),
        ({"hostPID": True}, "hostPID is not allowed in a Sandbox"),
        ({"hostIPC": True}, "hostIPC is not allowed in a Sandbox"),
        ({"volumes": [{"name": "a", "hostPath": {"path": "/"}}]}, "hostPath is not allowed in a Sandbox"),
        ({"containers": [PRIVILEGED]}, "privileged is not allowed in a Sandbox"),
        ({"initContainers": [PRIVILEGED]}, "privileged is not allowed in a Sandbox"),
        ({"nodeName": ""}, "nodeName is chosen by Sandberth; use spec.placement.preferredNode"),
        ({"schedulerName": "other"}, "schedulerName is not supported; Sandberth chooses the node"),
        (
            {"schedulingGates": [{"name": "a"}]},
            "schedulingGates are not supported; apply the Sandbox when it may start",
        ),
        ({"schedulingGroup": {"podGroupName": "a"}}, "schedulingGroup is not supported; Sandberth cannot start a gang"),
        ({"workloadRef": {"name": "a"}}, "workloadRef is not supported; Sandberth cannot start a gang"),
        (
            {"ephemeralContainers": [{"name": "a"}]},
            "ephemeralContainers cannot be part of a new Pod; use kubectl debug",
        ),
    ],
)
def test_sandbox_pod_template_with_a_forbidden_field_such_as_host_network_is_rejected(
    pod_fields: dict[str, Any], refusal: str
) -> None:
    assert refusals(a_template(**pod_fields), frozenset()) == [refusal]


def test_pod_template_with_a_privileged_ephemeral_container_is_rejected() -> None:
    found = refusals(a_template(ephemeralContainers=[PRIVILEGED]), frozenset())

    assert found == [
        "privileged is not allowed in a Sandbox",
        "ephemeralContainers cannot be part of a new Pod; use kubectl debug",
    ]


def test_pod_template_is_rejected_if_it_uses_a_host_feature_that_the_operator_does_not_allow() -> None:
    spec = a_template(hostPID=True, hostIPC=True)

    assert refusals(spec, parse_host_features(" hostPID , ")) == ["hostIPC is not allowed in a Sandbox"]


@pytest.mark.parametrize(
    "pod_fields",
    [
        {"hostNetwork": False, "schedulerName": "default-scheduler", "nodeName": None},
        {"volumes": "not a list", "initContainers": [None, "x"], "affinity": 3},
        {"containers": [{"name": "a", "securityContext": {"privileged": False}}]},
    ],
)
def test_operator_accepts_harmless_pod_template_fields_and_leaves_malformed_ones_to_the_api_server(
    pod_fields: dict[str, Any],
) -> None:
    spec = a_template(**pod_fields)

    assert refusals(spec, frozenset()) == []
    assert scheduler_features(spec) == []
    assert ignored_preferences(spec) == []


def test_reserved_sandberth_prefix_is_rejected_in_labels_and_annotations() -> None:
    template = {
        "metadata": {"labels": {"sandberth.dev/attempt": "x"}, "annotations": {"sandberth.dev/a": "b", "ok": "y"}},
        "spec": {"containers": [{"name": "main"}]},
    }
    sandbox = Sandbox.from_object(a_sandbox({"podTemplate": template}, annotations={"sandberth.dev/node-uid": "n"}))

    assert [line.split(":")[0] for line in sandbox_refusals(sandbox)] == [
        "podTemplate.metadata.labels[sandberth.dev/attempt]",
        "podTemplate.metadata.annotations[sandberth.dev/a]",
        "metadata.annotations[sandberth.dev/node-uid]",
    ]


REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"


@pytest.mark.parametrize(
    ("pod_fields", "field"),
    [
        ({"volumes": [{"emptyDir": {}}, {"persistentVolumeClaim": {}}]}, "volumes[1].persistentVolumeClaim"),
        ({"volumes": [{"ephemeral": {}}]}, "volumes[0].ephemeral"),
        ({"affinity": {"podAffinity": {REQUIRED: [{}]}}}, "affinity.podAffinity"),
        ({"affinity": {"podAntiAffinity": {REQUIRED: [{}]}}}, "affinity.podAntiAffinity"),
        ({"topologySpreadConstraints": [{"whenUnsatisfiable": "DoNotSchedule"}]}, "topologySpreadConstraints[0]"),
        ({"resourceClaims": [{"name": "gpu"}]}, "resourceClaims"),
    ],
)
def test_pod_template_fields_that_need_kube_scheduler_are_detected_and_pass_validation(
    pod_fields: dict[str, Any], field: str
) -> None:
    spec = a_template(**pod_fields)

    assert scheduler_features(spec) == [field]
    assert refusals(spec) == []


def test_soft_scheduling_preferences_are_reported_as_ignored_and_do_not_require_kube_scheduler() -> None:
    spec = a_template(
        affinity={
            "nodeAffinity": {PREFERRED: [{}], REQUIRED: {"nodeSelectorTerms": []}},
            "podAntiAffinity": {PREFERRED: [{}]},
        },
        topologySpreadConstraints=[{"whenUnsatisfiable": "ScheduleAnyway"}],
    )

    assert scheduler_features(spec) == []
    assert ignored_preferences(spec) == [
        "preferred nodeAffinity",
        "preferred podAntiAffinity",
        "topologySpreadConstraints with ScheduleAnyway",
    ]


def test_sandbox_with_an_image_instead_of_a_pod_template_passes_all_pod_template_checks() -> None:
    spec = SandboxSpec.model_validate(an_image_spec())

    assert (refusals(spec, frozenset()), scheduler_features(spec), ignored_preferences(spec)) == ([], [], [])
