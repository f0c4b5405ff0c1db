"""Tests which Sandbox writes a real API server accepts or rejects, and with which messages."""

import json
from typing import Any

import pytest

from sandberth.kube.names import HOST_FEATURES_ANNOTATION, NAMESPACE, SANDBOX_KIND
from tests.integration.support.applying import (
    CONTAINERS,
    Kubectl,
    a_sandbox,
    a_template_spec,
    an_image_spec,
    refusal,
    refusal_of,
    sandbox_body,
)
from tests.integration.support.harness import Object, Objects, wait_for
from tests.integration.support.pools import pool_body
from tests.integration.support.stored import schema_disabled

pytestmark = [pytest.mark.integration, pytest.mark.versions, pytest.mark.usefixtures("no_operator"), pytest.mark.smoke]

IMMUTABLE = "spec: spec is immutable once the Sandbox is placed on a node"
ADVICE = (
    'Another spelling of a value, such as "1" for 1, counts as a change, so keep the stored one. '
    "Only spec.lifetime, spec.suspended and spec.allowedHosts may change. "
    "To change more, recreate the Sandbox with kubectl replace --force, or suspend it first unless it has finished"
)


def patch(
    objects: Objects, namespace: str, body: Object | list[Object], name: str = "box", *, status: bool = False
) -> str:
    """Patch a Sandbox, and return the error message, or "" if the patch is accepted."""
    return refusal(lambda: objects.patch(SANDBOX_KIND, name, body, namespace, status=status))


def place(objects: Objects, namespace: str, node: str | None) -> None:
    objects.patch(SANDBOX_KIND, "box", {"status": {"nodeName": node}}, namespace, status=True)


def place_new(objects: Objects, namespace: str, spec: Object, **metadata: Any) -> None:
    objects.create(sandbox_body(namespace, spec, **metadata))
    place(objects, namespace, "node-1")


@pytest.mark.parametrize("way", ["--server-side", "--server-side=false"])
@pytest.mark.parametrize("key", ["labels", "annotations"])
@pytest.mark.parametrize("rest", [{"example.com/b": "2"}, {}, None, "left out"], ids=str)
def test_kubectl_apply_can_remove_any_label_or_annotation_of_a_sandbox_including_the_last(
    kubectl: Kubectl, namespace: str, way: str, key: str, rest: object
) -> None:
    left: dict[str, Any] = {} if rest == "left out" else {key: rest}
    for metadata in ({key: {"example.com/a": "1", "example.com/b": "2"}}, left):
        kubectl("apply", way, "-f", "-", input=a_sandbox(namespace, an_image_spec(), **metadata))

    found = json.loads(kubectl("-n", namespace, "get", "sandbox", "box", "-o", "json").stdout)["metadata"].get(key, {})
    assert {name for name in found if name.startswith("example.com/")} == set(left.get(key) or ())


@pytest.mark.parametrize(
    "cpu", [1, 0.5, 0.001, 99999.5, "1", "0.5", "1e3", "1E3", "12e-3", "500m", ".5", "+2", "99999", "1m"]
)
def test_api_server_accepts_every_valid_cpu_quantity_format(objects: Objects, cpu: object) -> None:
    assert refusal_of(objects, "default", an_image_spec(cpu=cpu)) == ""


def test_api_server_accepts_a_whole_cpu_number_with_a_decimal_point_from_kubectl(kubectl: Kubectl) -> None:
    kubectl("create", "--dry-run=server", "-f", "-", input=a_sandbox("default", an_image_spec(cpu=2.0)))


@pytest.mark.parametrize("memory", ["1Mi", "129e6", 129_000_000, "128974848000m", "0.5Gi", "1023Ti", "2G"])
def test_api_server_accepts_every_valid_memory_quantity_format(objects: Objects, memory: object) -> None:
    assert refusal_of(objects, "default", an_image_spec(memory=memory)) == ""


INVALID_CPUS = [
    *("", "-1", "0", "0m", "1GiB", "1.5e", "abc", "1E", "1n", "100k", "100000", "129e6", "1\n"),
    *(-1, 0, 100_000, -0.5, 0.0001, 1e21, True, [1], {"cores": 1}),
]


@pytest.mark.parametrize("cpu", INVALID_CPUS, ids=repr)
def test_invalid_cpu_is_rejected_with_the_field_name_and_valid_range(objects: Objects, cpu: object) -> None:
    spec = an_image_spec(cpu=cpu)
    complaint = "resources.cpu: Invalid value: cpu must be a quantity from 1m to 99999"

    assert f"spec.{complaint}" in refusal_of(objects, "default", spec)
    assert f"spec.{complaint}" in refusal_of(objects, "default", a_template_spec() | {"resources": {"cpu": cpu}})
    assert f"spec.template.spec.{complaint}" in refusal(lambda: objects.create(pool_body("default", spec)))


@pytest.mark.parametrize(("cpu", "complaint"), [(None, "are required with image"), (0.0001, "cpu must be a quantity")])
def test_cpu_of_a_waiting_sandbox_or_a_pool_cannot_be_removed_or_made_invalid(objects, namespace, cpu, complaint):
    objects.create(sandbox_body(namespace, an_image_spec()))
    objects.create(pool_body(namespace))
    change = {"spec": {"resources": {"cpu": cpu}}}

    assert complaint in patch(objects, namespace, change)
    assert complaint in refusal(lambda: objects.patch("SandboxPool", "pool", {"spec": {"template": change}}, namespace))


@pytest.mark.parametrize("memory", ["", "-1", 0, "1GiB", "1.5e", "1E", "1Pi", 1000, "1023Ki"])
def test_invalid_memory_is_rejected_with_the_field_name_and_valid_range(objects: Objects, memory: object) -> None:
    message = refusal_of(objects, "default", an_image_spec(memory=memory))

    assert "spec.resources.memory: Invalid value" in message
    assert "memory must be a quantity from 1Mi to less than 1Pi" in message


def _with_resources(**fields: Any) -> dict[str, Any]:
    return {"image": "busybox:1.36", "resources": {"cpu": 1, "memory": "1Gi", **fields}}


@pytest.mark.parametrize("min_cpu", [1, 0.5, "1000m"])
def test_api_server_accepts_a_min_cpu_that_is_at_most_the_cpu(objects: Objects, min_cpu: object) -> None:
    assert refusal_of(objects, "default", _with_resources(minCpu=min_cpu)) == ""


@pytest.mark.parametrize("limit", ["1024Mi", "4Gi", 2**32])
def test_api_server_accepts_a_memory_limit_that_is_at_least_the_memory(objects: Objects, limit: object) -> None:
    assert refusal_of(objects, "default", _with_resources(memoryLimit=limit)) == ""


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ({}, "exactly one of image and podTemplate must be set"),
        ({**an_image_spec(), **a_template_spec()}, "exactly one of image and podTemplate must be set"),
        ({"image": "busybox:1.36"}, "resources.cpu and resources.memory are required with image"),
        ({"image": "b", "resources": {"cpu": 1}}, "resources.cpu and resources.memory are required with image"),
        ({"image": "b", "resources": {"memory": "1Gi"}}, "resources.cpu and resources.memory are required with image"),
        (an_image_spec(cpu="1." + "0" * 63), "spec.resources.cpu: Too long"),
        (an_image_spec() | {"image": ""}, "image must be the name of a container image"),
        (an_image_spec() | {"image": "a b"}, "image must be the name of a container image"),
        ({**a_template_spec(), "args": ["x"]}, "serviceAccountName belong to image; with podTemplate they stand in"),
        ({"podTemplate": {"spec": {"containers": []}}}, "spec.podTemplate.spec.containers"),
        ({"podTemplate": {"spec": {}}}, "spec.podTemplate.spec.containers: Required value"),
        (a_template_spec() | {"stdin": True}, "spec.stdin: stdin belongs to image"),
        (a_template_spec() | {"tty": True}, "spec.tty: tty belongs to image"),
        (an_image_spec(lifetime={"shutdownPolicy": "Keep"}), "spec.lifetime.shutdownPolicy: Unsupported value"),
        (an_image_spec(recovery="Always"), 'spec.recovery: Unsupported value: "Always"'),
        (an_image_spec(lifetime={"shutdownTime": "tomorrow"}), "spec.lifetime.shutdownTime"),
        (an_image_spec(lifetime={"ttlSecondsAfterFinished": -1}), "spec.lifetime.ttlSecondsAfterFinished"),
        (an_image_spec(lifetime={"startDeadlineSeconds": 0}), "spec.lifetime.startDeadlineSeconds"),
        (an_image_spec(placement={"preferredNode": "No Node"}), "preferredNode must be the name of a Node"),
        (an_image_spec(placement={"architecture": "x86 64"}), "architecture must be the name of one"),
        (an_image_spec(placement={"nodeSelector": {"a": "b c"}}), "spec.placement.nodeSelector.a"),
        (an_image_spec(env=[{"name": "a=b"}]), "spec.env[0].name"),
        (
            an_image_spec(env=[{"name": "a", "value": "b", "valueFrom": {"fieldRef": {"fieldPath": "c"}}}]),
            "spec.env[0]",
        ),
        (an_image_spec(ports=[{"containerPort": 65536}]), "spec.ports[0].containerPort"),
        (_with_resources(minCpu="1001m"), "minCpu must be a quantity from 1m to cpu, which is 1"),
        (_with_resources(minCpu=0), "minCpu must be a quantity from 1m to cpu"),
        (_with_resources(minCpu="all"), "minCpu must be a quantity from 1m to cpu"),
        (_with_resources(minCpu=[1]), "minCpu must be a quantity from 1m to cpu"),
        (a_template_spec() | {"resources": {"minCpu": 1}}, "minCpu belongs to image; with podTemplate"),
        (_with_resources(memoryLimit="1023Mi"), "memoryLimit must be at least memory, which is 1Gi"),
        (_with_resources(memory=2**30, memoryLimit=10**9), "memoryLimit must be at least memory, which is 1073741824"),
        (_with_resources(memoryLimit="4GiB"), "memoryLimit must be a quantity from 1Mi"),
        (a_template_spec() | {"resources": {"memoryLimit": "4Gi"}}, "memoryLimit belongs to image; with podTemplate"),
        (a_template_spec() | {"resources": {"ephemeralStorage": "1Gi"}}, "ephemeralStorage belongs to image; with"),
        (a_template_spec() | {"resources": {"extended": {"a.b/c": 1}}}, "extended belongs to image; with podTemplate"),
        (a_template_spec() | {"runtimeClassName": "gvisor"}, "runtimeClassName belongs to image; with podTemplate"),
        (a_template_spec() | {"imagePullPolicy": "Never"}, "imagePullPolicy belongs to image; with podTemplate"),
        (a_template_spec() | {"allowPrivilegeEscalation": True}, "allowPrivilegeEscalation belongs to image; with"),
        (a_template_spec() | {"activeDeadlineSeconds": 60}, "activeDeadlineSeconds belongs to image; with podTemplate"),
        (an_image_spec(activeDeadlineSeconds=0), "spec.activeDeadlineSeconds"),
        (an_image_spec(runtimeClassName=""), "spec.runtimeClassName"),
        (an_image_spec(imagePullPolicy="never"), "spec.imagePullPolicy"),
        (_with_resources(ephemeralStorage=0), "ephemeralStorage must be a quantity from 1Mi"),
        (_with_resources(extended={"gpu": 1}), "an extended resource needs a name with a domain"),
        (_with_resources(extended={"kubernetes.io/batch": 1}), "an extended resource needs a name with a domain"),
        (_with_resources(extended={"a.b/c": "0.5"}), "spec.resources.extended[a.b/c]: Invalid value"),
        (_with_resources(extended={"a.b/c": -1}), "an extended resource must be a whole number from 1"),
        (
            {"podTemplate": {"metadata": {"labels": {"sandberth.dev/x": "y"}}, "spec": {"containers": CONTAINERS}}},
            "labels that start with sandberth.dev/ belong to Sandberth",
        ),
        (
            {
                "podTemplate": {
                    "metadata": {"annotations": {"sandberth.dev/x": "y"}},
                    "spec": {"containers": CONTAINERS},
                }
            },
            "annotations that start with sandberth.dev/ belong to Sandberth",
        ),
    ],
)
def test_invalid_sandbox_spec_is_rejected_with_a_message_naming_the_field(
    objects: Objects, spec: dict[str, Any], message: str
) -> None:
    assert message in refusal_of(objects, "default", spec)


MALFORMED_CONTAINERS: dict[str, object] = {
    "empty": [],
    "null": None,
    "text": "busybox",
    "map": CONTAINERS[0],
    "number-entry": [1],
    "null-entry": [*CONTAINERS, None],
}
CONTAINERS_PATHS = {
    "Sandbox": "spec.podTemplate.spec.containers",
    "SandboxPool": "spec.template.spec.podTemplate.spec.containers",
}


@pytest.mark.parametrize("body_of", [sandbox_body, pool_body])
@pytest.mark.parametrize("way", ["--server-side", "--server-side=false"])
def test_kubectl_apply_rejects_missing_or_malformed_containers_and_names_the_field(kubectl, namespace, way, body_of):
    specs = {case: a_template_spec(containers=value) for case, value in MALFORMED_CONTAINERS.items()}
    specs["missing"] = {"podTemplate": {"spec": {"hostname": "a"}}}
    valid = body_of(namespace, a_template_spec())
    field = f" {CONTAINERS_PATHS[valid['kind']]}: "

    def cases_not_rejected() -> dict[str, str]:
        errors = {
            case: kubectl("apply", way, "-f", "-", input=json.dumps(body_of(namespace, spec)), check=False).stderr
            for case, spec in specs.items()
        }
        return {case: error for case, error in errors.items() if field not in error}

    assert cases_not_rejected() == {}
    kubectl("apply", way, "-f", "-", input=json.dumps(valid))
    assert cases_not_rejected() == {}


def test_name_of_a_pool_must_fit_into_a_label(objects, namespace):
    def refusal_for(name):
        metadata = {"name": name, "namespace": namespace}
        return refusal(lambda: objects.create(pool_body(namespace) | {"metadata": metadata}))

    assert refusal_for("a" * 63) == ""
    assert "metadata.name may have at most 63 characters" in refusal_for("a" * 64)


@pytest.mark.parametrize("body_of", [sandbox_body, pool_body])
def test_malformed_containers_that_are_stored_block_only_changes_to_their_template(
    objects, kubectl, namespace, body_of
):
    kind = body_of(namespace, {})["kind"]
    with schema_disabled(kubectl, SANDBOX_KIND):
        for name, containers in MALFORMED_CONTAINERS.items():
            metadata = {"name": name, "namespace": namespace, "finalizers": ["example.com/one"]}
            objects.create(body_of(namespace, a_template_spec(containers=containers)) | {"metadata": metadata})

    def edit(name: str, spec: Object) -> str:
        change = {"spec": body_of(namespace, spec)["spec"]}
        return refusal(lambda: objects.patch(kind, name, change, namespace))

    complaint = f"{CONTAINERS_PATHS[kind]}: containers must list at least one container"
    for name in MALFORMED_CONTAINERS:
        assert edit(name, {"recovery": "Recreate"}) == "", name
        assert complaint in edit(name, {"podTemplate": {"spec": {"hostname": "other"}}}), name
    assert edit("empty", a_template_spec()) == ""

    for name in MALFORMED_CONTAINERS:
        objects.delete(kind, name, namespace)
        assert complaint in edit(name, a_template_spec(containers=[2])), name
        objects.patch(kind, name, {"metadata": {"finalizers": None}}, namespace)
    assert objects.list(kind, namespace) == []


PRIVILEGED = {"name": "evil", "image": "b", "securityContext": {"privileged": True}}


@pytest.mark.parametrize(
    ("pod_fields", "message"),
    [
        ({"hostNetwork": True}, "hostNetwork is not allowed in a Sandbox"),
        ({"hostPID": True}, "hostPID is not allowed in a Sandbox"),
        ({"hostIPC": True}, "hostIPC is not allowed in a Sandbox"),
        ({"volumes": [{"name": "root", "hostPath": {"path": "/"}}]}, "hostPath is not allowed in a Sandbox"),
        ({"containers": [PRIVILEGED]}, "privileged is not allowed in a Sandbox (container evil)"),
        ({"initContainers": [PRIVILEGED]}, "privileged is not allowed in a Sandbox (container evil)"),
        ({"nodeName": "node-1"}, "nodeName is chosen by Sandberth; use spec.placement.preferredNode"),
        ({"schedulerName": "other"}, "schedulerName is not supported"),
        ({"schedulingGates": [{"name": "a.b/c"}]}, "schedulingGates are not supported"),
        ({"ephemeralContainers": [{"name": "debug"}]}, "ephemeralContainers cannot be part of a new Pod"),
    ],
)
def test_pod_template_with_host_access_or_unsupported_scheduling_fields_is_rejected(
    objects: Objects, pod_fields: dict[str, Any], message: str
) -> None:
    assert message in refusal_of(objects, "default", a_template_spec(**pod_fields))


@pytest.mark.parametrize("body_of", [sandbox_body, pool_body])
@pytest.mark.parametrize("field", ["schedulingGroup", "workloadRef"])
def test_gang_is_rejected_in_a_new_sandbox_or_pool_and_in_an_edit(objects, namespace, body_of, field):
    gang = body_of(namespace, a_template_spec(**{field: {"name": "a"}}))
    name = gang["metadata"]["name"]
    message = f"{field} is not supported"

    assert message in refusal(lambda: objects.create(gang))
    objects.create(body_of(namespace, a_template_spec(**{field: {}})))
    assert message in refusal(lambda: objects.patch(gang["kind"], name, {"spec": gang["spec"]}, namespace))


def test_stored_sandbox_and_pool_with_a_gang_can_be_edited_and_deleted(objects, kubectl, namespace):
    spec = a_template_spec(schedulingGroup={"podGroupName": "a"}, workloadRef={"name": "a"})
    with schema_disabled(kubectl, SANDBOX_KIND):
        place_new(objects, namespace, spec)
        objects.create(pool_body(namespace, spec))

    assert patch(objects, namespace, {"spec": {"suspended": True}}) == ""
    assert refusal(lambda: objects.patch("SandboxPool", "pool", {"spec": {"ready": 0}}, namespace)) == ""
    kubectl("-n", namespace, "delete", "sandbox/box", "sandboxpool/pool", "--cascade=foreground", "--timeout=60s")


def test_pod_template_may_set_restricted_fields_to_harmless_values_such_as_host_network_false(
    objects: Objects,
) -> None:
    spec = a_template_spec(
        hostNetwork=False, schedulerName="default-scheduler", volumes=[{"name": "a", "emptyDir": {}}]
    )

    assert refusal_of(objects, "default", spec) == ""


def test_host_access_such_as_host_ipc_is_allowed_only_if_an_annotation_on_the_operators_namespace_lists_it(
    objects: Objects,
) -> None:
    def allow(features: str) -> None:
        objects.patch("Namespace", NAMESPACE, {"metadata": {"annotations": {HOST_FEATURES_ANNOTATION: features}}})

    def is_allowed() -> bool:
        return refusal_of(objects, "default", a_template_spec(hostIPC=True)) == ""

    try:
        allow("hostPath, hostIPC")

        wait_for(is_allowed)
        assert "hostPID is not allowed" in refusal_of(objects, "default", a_template_spec(hostPID=True))
    finally:
        allow("")
    wait_for(lambda: not is_allowed())


@pytest.mark.parametrize("kind", ["labels", "annotations"])
def test_sandbox_label_or_annotation_with_the_reserved_prefix_is_rejected(objects: Objects, kind: str) -> None:
    message = refusal_of(objects, "default", an_image_spec(), **{kind: {"sandberth.dev/attempt": "x.1"}})

    assert f"metadata.{kind}: keys that start with sandberth.dev/ belong to Sandberth" in message


# TWO_VALUES holds two valid values for each Sandbox spec field except lifetime and suspended.
TWO_VALUES: dict[str, tuple[Any, Any]] = {
    "image": ("busybox:1.36", "busybox:1.37"),
    "command": (["sh"], ["ash"]),
    "args": (["a"], ["a", "b"]),
    "env": ([{"name": "A", "value": "1"}], [{"name": "A", "value": "2"}]),
    "ports": ([{"containerPort": 80}], [{"containerPort": 81}]),
    "imagePullSecrets": ([{"name": "one"}], [{"name": "other"}]),
    "serviceAccountName": ("one", "other"),
    "runAs": ("Root", "NonRoot"),
    "allowPrivilegeEscalation": (True, False),
    "runtimeClassName": ("one", "other"),
    "imagePullPolicy": ("Always", "Never"),
    "activeDeadlineSeconds": (60, 120),
    "network": ("Isolated", "Open"),
    "stdin": (True, False),
    "tty": (True, False),
    "podTemplate": ({"spec": {"containers": CONTAINERS}}, {"spec": {"containers": CONTAINERS, "hostname": "other"}}),
    "resources": ({"cpu": 1, "memory": "1Gi"}, {"cpu": 2}),
    "placement": ({"architecture": "amd64"}, {"preferredNode": "node-2"}),
    "recovery": ("Recreate", "Never"),
}
WITH_EITHER = {"resources", "placement", "recovery", "network"}
# KINDS_OF_SPEC maps each kind of Sandbox spec (`image` or `podTemplate`) to its allowed and its required fields.
KINDS_OF_SPEC: dict[str, tuple[set[str], set[str]]] = {
    "image": (TWO_VALUES.keys() - {"podTemplate"}, {"image", "resources"}),
    "podTemplate": ({"podTemplate"} | WITH_EITHER, {"podTemplate"}),
}


def _of(fields: set[str]) -> dict[str, Any]:
    return {field: TWO_VALUES[field][0] for field in fields}


def test_immutability_tests_cover_every_immutable_spec_field_of_the_crd(kubectl: Kubectl) -> None:
    definition = json.loads(kubectl("get", "crd", "sandboxes.sandberth.dev", "-o", "json").stdout)
    schema = definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]
    mutable = {"lifetime", "suspended", "allowedHosts"}

    assert schema["properties"]["spec"]["properties"].keys() - mutable == TWO_VALUES.keys()


@pytest.mark.parametrize("kind", KINDS_OF_SPEC)
def test_spec_of_a_placed_sandbox_is_immutable_but_its_lifetime_can_be_changed_or_removed(
    objects: Objects, namespace: str, kind: str
) -> None:
    fields, required = KINDS_OF_SPEC[kind]
    place_new(objects, namespace, _of(fields))

    changed = {field: patch(objects, namespace, {"spec": {field: TWO_VALUES[field][1]}}) for field in fields}
    removed = {field: patch(objects, namespace, {"spec": {field: None}}) for field in fields - required}
    lifetime = patch(objects, namespace, {"spec": {"lifetime": {"ttlSecondsAfterFinished": 5}}})
    no_lifetime = patch(objects, namespace, {"spec": {"lifetime": None}})

    assert [field for field, answer in changed.items() if IMMUTABLE not in answer] == []
    assert [field for field, answer in removed.items() if IMMUTABLE not in answer] == []
    assert lifetime == ""
    assert no_lifetime == ""


@pytest.mark.parametrize("kind", KINDS_OF_SPEC)
def test_spec_fields_cannot_be_added_to_a_placed_sandbox(objects: Objects, namespace: str, kind: str) -> None:
    fields, required = KINDS_OF_SPEC[kind]
    place_new(objects, namespace, _of(required))

    added = {field: patch(objects, namespace, {"spec": {field: TWO_VALUES[field][0]}}) for field in fields - required}
    emptied = patch(objects, namespace, {"spec": {"placement": {}}})

    assert [field for field, answer in added.items() if IMMUTABLE not in answer] == []
    assert IMMUTABLE in emptied  # Adding an empty object to an immutable spec also counts as a change.


@pytest.mark.parametrize(
    "change",
    [{"image": None, **a_template_spec()}, {"resources": {"cpu": "1"}}, {"resources": {"cpu": "1000m"}}],
    ids=["a template for the image", "the number as text", "the number in another unit"],
)
def test_spec_of_a_placed_sandbox_is_immutable_even_for_equivalent_values_such_as_1000m_for_1_cpu(
    objects: Objects, namespace: str, change: dict[str, Any]
) -> None:
    place_new(objects, namespace, an_image_spec(cpu=1))

    result = patch(objects, namespace, {"spec": change})

    assert IMMUTABLE in result


@pytest.mark.parametrize(
    ("change", "fields"),
    [
        ({"resources": {"cpu": "1"}}, ["spec.resources.cpu"]),
        ({"resources": {"cpu": 2, "memoryLimit": "2Gi"}}, ["spec.resources.cpu", "spec.resources.memoryLimit"]),
        ({"placement": {"architecture": None}}, ["spec.placement.architecture"]),
        ({"placement": None, "args": ["a"], "image": "other"}, ["spec.args", "spec.image", "spec.placement"]),
        ({"command": ["ash"], "suspended": True, "lifetime": {"ttlSecondsAfterFinished": 5}}, ["spec.command"]),
    ],
    ids=["another spelling", "two members", "a removed member", "added, changed and removed", "beside mutable fields"],
)
def test_immutability_error_names_exactly_the_fields_that_differ_and_says_that_spelling_counts(
    objects: Objects, namespace: str, change: dict[str, Any], fields: list[str]
) -> None:
    place_new(objects, namespace, an_image_spec(cpu=1, command=["sh"], placement={"architecture": "amd64"}))

    message = patch(objects, namespace, {"spec": change})

    named, _, advice = message.partition(f"{IMMUTABLE}, but this changes ")[2].partition(". ")
    assert sorted(named.split(", ")) == fields, message
    assert advice == ADVICE


@pytest.mark.parametrize("cleared", [None, ""])
def test_sandbox_spec_becomes_mutable_again_when_its_node_name_is_cleared(
    objects: Objects, namespace: str, cleared: str | None
) -> None:
    place_new(objects, namespace, an_image_spec())
    placed = patch(objects, namespace, {"spec": {"image": "busybox:1.37"}})

    place(objects, namespace, cleared)
    unplaced = patch(objects, namespace, {"spec": {"image": "busybox:1.37"}})

    assert IMMUTABLE in placed
    assert unplaced == ""


def test_terminating_sandbox_keeps_its_spec_immutable_but_allows_removing_finalizers(
    objects: Objects, namespace: str
) -> None:
    place_new(objects, namespace, an_image_spec(), finalizers=["example.com/one"])
    objects.delete(SANDBOX_KIND, "box", namespace)

    changed = patch(objects, namespace, {"spec": {"image": "busybox:1.37"}})
    freed = patch(objects, namespace, {"metadata": {"finalizers": None}})

    assert IMMUTABLE in changed
    assert freed == ""


PLACED = {"nodeName": "node-1"}
# Each (spec, status) pair has a field of the wrong type, so the test stores it while the CRD's schema is disabled.
# Such a Sandbox can still be patched afterwards, because the API server validates only the fields that change.
MISTYPED: dict[str, tuple[object, object]] = {
    "env-text": (an_image_spec(env="A=1"), PLACED),
    "placement-list": (an_image_spec(placement=["here"]), PLACED),
    "command-number": (an_image_spec(command=[1]), PLACED),
    "template-text": ({"podTemplate": {"spec": "run it"}}, PLACED),
    "status-text": (an_image_spec(), "fine"),
    "status-list": (an_image_spec(), [1]),
    "node-list": (an_image_spec(), {"nodeName": ["a"]}),
    "node-number": (an_image_spec(), {"nodeName": 5}),
}
CORRECTABLE = {"status-text", "status-list"}  # A Sandbox whose status has no nodeName still has a mutable spec.


def test_finalizers_and_ttl_can_be_patched_on_a_stored_sandbox_that_violates_the_current_crd_schema(
    objects: Objects, kubectl: Kubectl, namespace: str
) -> None:
    with schema_disabled(kubectl, SANDBOX_KIND):
        for name, (spec, status) in MISTYPED.items():
            objects.create(sandbox_body(namespace, spec, name, finalizers=["example.com/one"]))
            stored = [{"op": "add", "path": "/status", "value": status}]
            assert patch(objects, namespace, stored, name, status=True) == ""

    finalizers, lifetimes, specs = (
        {name: patch(objects, namespace, body, name) for name in MISTYPED}
        for body in (
            {"metadata": {"finalizers": None}},
            {"spec": {"lifetime": {"ttlSecondsAfterFinished": 5}}},
            {"spec": {**dict.fromkeys(TWO_VALUES), **an_image_spec(cpu=2)}},
        )
    )

    assert [answer for answer in (*finalizers.values(), *lifetimes.values()) if answer] == []
    assert {name for name, answer in specs.items() if not answer} == CORRECTABLE
    assert [answer for answer in specs.values() if answer and IMMUTABLE not in answer] == []


@pytest.mark.parametrize("body_of", [sandbox_body, pool_body])
def test_new_object_has_an_unobserved_generation_so_that_helm_waits_for_it(objects, namespace, body_of):
    created = objects.create(body_of(namespace, an_image_spec()))

    assert created["status"]["observedGeneration"] < created["metadata"]["generation"]


def test_sandbox_status_is_a_single_entry_in_metadata_managedfields(objects: Objects, namespace: str) -> None:
    objects.create(sandbox_body(namespace, an_image_spec()))
    status = {"placement": {"attempt": 1, "rejected": {"NotReady": 1}}, "resources": {"cpu": "1", "memory": "1Gi"}}
    patch(objects, namespace, {"status": status}, status=True)

    found = objects.get(SANDBOX_KIND, "box", namespace)

    assert found is not None
    (managed,) = [each for each in found["metadata"]["managedFields"] if each.get("subresource") == "status"]
    assert managed["fieldsV1"] == {"f:status": {}}


@pytest.mark.parametrize("path", ["/spec/podTemplate/spec", "/spec/podTemplate/spec/containers/0"])
def test_pod_template_of_a_placed_sandbox_is_immutable_even_in_its_unknown_fields(
    objects: Objects, namespace: str, path: str
) -> None:
    containers = [{**CONTAINERS[0], "typo1": "v"}]
    place_new(objects, namespace, a_template_spec(typo1="v", containers=containers))
    swap = [{"op": "move", "from": f"{path}/typo1", "path": f"{path}/typo2"}]

    placed = patch(objects, namespace, swap)
    place(objects, namespace, None)
    cleared = patch(objects, namespace, swap)

    assert IMMUTABLE in placed
    assert cleared == ""


def test_placed_sandbox_can_be_suspended_but_not_together_with_another_spec_change(
    objects: Objects, namespace: str
) -> None:
    place_new(objects, namespace, a_template_spec() | {"stdin": False, "tty": False})

    assert [patch(objects, namespace, {"spec": {"suspended": value}}) for value in (True, False, None)] == ["", "", ""]
    assert IMMUTABLE in patch(objects, namespace, {"spec": {"suspended": True, "recovery": "Recreate"}})


def test_pool_with_a_suspended_template_is_rejected(objects: Objects, namespace: str) -> None:
    message = refusal(lambda: objects.create(pool_body(namespace, an_image_spec(suspended=True))))

    assert "spec.template.spec.suspended: a pool cannot be suspended; set spec.ready to 0" in message
