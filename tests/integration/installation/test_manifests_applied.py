"""Tests the shipped manifests on a real API server: permissions, examples, printer columns and `kubectl explain`."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from sandberth.kube.effectiveflags import empty_flags_configmap
from sandberth.kube.names import API_VERSION, FLAGS_CONFIGMAP, HOST_FEATURES_ANNOTATION, NAMESPACE
from tests.integration.support.applying import Kubectl, a_sandbox, an_image_spec, refusal
from tests.integration.support.harness import Objects, OperatorProgram, wait_for

pytestmark = [pytest.mark.integration, pytest.mark.versions]

ROOT = Path(__file__).parents[3]
OPERATOR, REPORTER, API_REPORTER = (
    f"system:serviceaccount:{NAMESPACE}:{name}"
    for name in ("sandberth-operator", "sandberth-reporter", "sandberth-reporter-api")
)
REPORT = {
    "report": {
        "epoch": 1,
        "sequence": 1,
        "intervalSeconds": 20,
        "reportedAt": "2030-01-01T00:00:00Z",
        "nodeUID": "u",
        "allocated": {"cpu": "1", "memory": "1Gi"},
    }
}
VIEW = {"view": {"accounted": {"cpu": "1", "memory": "1Gi"}}}
CONDITIONS = {
    "conditions": [
        {"type": "Fresh", "status": "True", "reason": "Reported", "lastTransitionTime": "2030-01-01T00:00:00Z"}
    ]
}


@pytest.fixture
def capacity(objects: Objects, unique_name: str) -> Iterator[str]:
    """The name of a NodeCapacity that belongs to no Node."""
    name = f"{unique_name}-node"
    objects.create({"apiVersion": API_VERSION, "kind": "NodeCapacity", "metadata": {"name": name}})
    yield name
    objects.delete("NodeCapacity", name)


def write_status(objects: Objects, capacity: str, status: dict[str, Any], user: str, node: str | None = None) -> str:
    """Write a NodeCapacity status as this user, and return the error message, or "" on success."""
    writer = objects.impersonating(user, node)
    return refusal(lambda: writer.patch("NodeCapacity", capacity, {"status": status}, status=True))


def flow_schema(kubectl: Kubectl, manifest: str, user: str) -> str:
    """Return the name of the FlowSchema that matches a create by this user."""
    said = kubectl("create", "-f", "-", "--validate=false", "-v=8", "--as", user, input=manifest, check=False).stderr
    uid = re.findall(r"X-Kubernetes-Pf-Flowschema-Uid: (\S+)", said)[-1]
    schemas = json.loads(kubectl("get", "flowschemas", "-o", "json").stdout)["items"]
    return next(str(each["metadata"]["name"]) for each in schemas if each["metadata"]["uid"] == uid)


def test_flow_control_applies_to_sandbox_creates_but_not_to_pod_creates(kubectl: Kubectl, namespace: str) -> None:
    sandbox = a_sandbox(namespace, an_image_spec())
    pod = json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "box", "namespace": namespace}})

    wait_for(lambda: flow_schema(kubectl, sandbox, "somebody") == "sandberth-creates", what="flow control holds")
    assert flow_schema(kubectl, sandbox, "system:serviceaccount:kube-system:somebody") == "sandberth-creates"
    assert flow_schema(kubectl, pod, "somebody") == "global-default"


@pytest.mark.smoke
def test_reporter_may_write_the_report_of_its_own_node_only(objects: Objects, capacity: str) -> None:
    assert write_status(objects, capacity, REPORT, REPORTER, node=capacity) == ""
    for node in ("another", None):
        message = write_status(objects, capacity, REPORT, REPORTER, node)
        assert f'this token belongs to node "{node or ""}", not to {capacity}' in message


@pytest.mark.parametrize(("status", "part"), [(VIEW, "view"), (CONDITIONS, "conditions")])
@pytest.mark.parametrize("user", [REPORTER, API_REPORTER])
def test_reporter_may_not_write_nodecapacity_status_fields_other_than_the_report(
    objects: Objects, capacity: str, status: dict[str, Any], part: str, user: str
) -> None:
    message = write_status(objects, capacity, status, user, node=capacity)

    assert f"a reporter writes status.report only, not status.{part}" in message


def test_cluster_wide_reporter_may_write_any_nodes_report_and_the_operator_the_rest_of_the_nodecapacity_status(
    objects: Objects, capacity: str
) -> None:
    assert write_status(objects, capacity, REPORT, API_REPORTER) == ""
    assert write_status(objects, capacity, {**VIEW, **CONDITIONS}, OPERATOR) == ""


def can(kubectl: Kubectl, user: str, *question: str) -> bool:
    return kubectl("auth", "can-i", *question, "--as", user, check=False).stdout.strip() == "yes"


@pytest.mark.smoke
def test_service_accounts_have_the_permissions_they_need_and_no_others(kubectl: Kubectl, namespace: str) -> None:
    allowed = [
        can(kubectl, OPERATOR, "create", "pods", "-n", namespace),
        can(kubectl, OPERATOR, "update", "sandboxes.sandberth.dev", "--subresource", "status", "-n", namespace),
        can(kubectl, OPERATOR, "watch", "configmaps/sandberth-flags", "--all-namespaces"),
        can(kubectl, OPERATOR, "watch", "namespaces"),
        can(kubectl, OPERATOR, "create", "events", "-n", namespace),
        can(kubectl, OPERATOR, "patch", "events", "-n", namespace),
        can(kubectl, OPERATOR, "list", "events", "-n", namespace),
        can(kubectl, API_REPORTER, "list", "pods", "--all-namespaces"),
    ]
    refused = [
        can(kubectl, OPERATOR, "get", "secrets", "-n", namespace),
        can(kubectl, OPERATOR, "get", "configmaps", "-n", NAMESPACE),
        can(kubectl, OPERATOR, "patch", f"namespaces/{namespace}", "-n", namespace),
        can(kubectl, OPERATOR, "update", "sandboxes.sandberth.dev", "-n", namespace),
        can(kubectl, OPERATOR, "delete", "events", "-n", namespace),
        # The operator may patch some Pods (see test_pools.py), but it must not have the RBAC verb `update` for Pods.
        can(kubectl, OPERATOR, "update", "pods", "-n", namespace),
        can(kubectl, OPERATOR, "patch", "configmaps", "-n", namespace),
        can(kubectl, API_REPORTER, "delete", "pods", "-n", namespace),
        can(kubectl, REPORTER, "list", "pods", "-n", namespace),
    ]

    assert all(allowed), allowed
    assert not any(refused), refused


def test_built_in_view_and_edit_roles_cover_sandboxes(kubectl: Kubectl, namespace: str) -> None:
    for role in ("view", "edit"):
        kubectl("-n", namespace, "create", "rolebinding", role, "--clusterrole", role, "--user", f"user-{role}")
    resource = "sandboxes.sandberth.dev"

    wait_for(lambda: can(kubectl, "user-view", "list", resource, "-n", namespace))
    wait_for(lambda: can(kubectl, "user-edit", "create", resource, "-n", namespace))

    assert can(kubectl, "user-edit", "get", resource, "-n", namespace)
    assert not can(kubectl, "user-view", "create", resource, "-n", namespace)
    assert not can(kubectl, "user-edit", "patch", resource, "--subresource", "status", "-n", namespace)


@pytest.mark.smoke
@pytest.mark.parametrize("example", sorted((ROOT / "manifests/examples").glob("*.yaml")), ids=lambda path: path.stem)
def test_example_manifest_applies_with_strict_validation(kubectl: Kubectl, namespace: str, example: Path) -> None:
    # The flags name their namespace, and are shared with other tests.
    where = ("--dry-run=server",) if example.stem == "flags" else ("-n", namespace)

    result = kubectl("apply", *where, "--validate=strict", "-f", str(example), check=False)

    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize(
    ("where", "fields"),
    [
        ("default", {}),
        (NAMESPACE, {"data": {"best-of-k-alpha": "1"}}),
        (NAMESPACE, {"binaryData": {"best-of-k-alpha": "MQ=="}}),
        (NAMESPACE, {"immutable": True}),
    ],
)
def test_only_users_may_create_flags_that_are_elsewhere_or_not_empty(objects: Objects, where, fields) -> None:
    configmap = empty_flags_configmap(where) | fields
    operator = objects.impersonating(OPERATOR)

    assert "an empty sandberth-flags" in refusal(lambda: operator.create(configmap, dry_run="All"))
    assert "denied" not in refusal(lambda: objects.create(configmap, dry_run="All"))  # It may exist already.


def test_applying_the_manifests_a_second_time_changes_nothing(kubectl: Kubectl, namespace: str) -> None:
    manifests = str(ROOT / "manifests/overlays/local")
    kubectl("apply", "-k", manifests)

    result = kubectl("apply", "-k", manifests)

    assert [line for line in result.stdout.splitlines() if not line.endswith("unchanged")] == []


def test_base_manifests_pass_a_server_side_dry_run_without_warnings(kubectl: Kubectl, namespace: str) -> None:
    result = kubectl("apply", "--dry-run=server", "-k", str(ROOT / "manifests/base"), check=False)

    assert result.returncode == 0, result.stderr
    assert "Warning" not in result.stderr


def test_stored_sandbox_has_a_default_recovery_but_no_default_lifetime(kubectl: Kubectl, namespace: str) -> None:
    kubectl("create", "-f", "-", input=a_sandbox(namespace, an_image_spec()))

    stored = yaml.safe_load(kubectl("-n", namespace, "get", "sandboxes.sandberth.dev", "box", "-o", "yaml").stdout)[
        "spec"
    ]

    assert stored["recovery"] == "Never"
    assert "lifetime" not in stored


@pytest.mark.smoke
def test_kubectl_get_wide_shows_the_columns_of_a_running_sandbox(
    kubectl: Kubectl, namespace: str, operator: OperatorProgram
) -> None:
    kubectl("create", "-f", "-", input=a_sandbox(namespace, an_image_spec()))
    kubectl("-n", namespace, "wait", "--for=condition=Ready", "sandboxes.sandberth.dev/box", "--timeout=50s")

    header, row = kubectl("-n", namespace, "get", "sandboxes.sandberth.dev", "-o", "wide").stdout.splitlines()

    assert header.split() == [
        *("NAME", "PHASE", "NODE", "READY", "CPU", "MEMORY", "AGE", "REASON", "POD", "IP", "SCORE"),
        *("HELD", "MEMORY", "EXIT", "CODE", "OOM", "KILLED", "MESSAGE"),
    ]
    name, phase, node, ready, cpu, memory, _, reason, address, score = row.split()
    assert (name, phase, ready, cpu, memory, reason) == ("box", "Running", "True", "1", "1Gi", "PodReady")
    assert node.startswith("node-")
    assert address.count(".") == 3
    assert float(score) > 0


def test_kubectl_get_shows_why_a_sandbox_waits_in_its_last_column(kubectl, namespace, operator):
    spec = an_image_spec(placement={"nodeSelector": {"test/nowhere": "true"}})
    kubectl("create", "-f", "-", input=a_sandbox(namespace, spec))
    kubectl("-n", namespace, "wait", "--for=condition=Placed=False", "sb/box", "--timeout=50s")

    header, row = kubectl("-n", namespace, "get", "sb").stdout.splitlines()

    assert (header.split()[-1], row.split()[-1]) == ("REASON", "NoEligibleNode")


def test_kubectl_explain_describes_the_valid_cpu_range_of_a_sandbox(kubectl: Kubectl, namespace: str) -> None:
    text = " ".join(kubectl("explain", "sandboxes.spec.resources", "--api-version", API_VERSION).stdout.split())

    assert "CPUs, from 1m to 99999, such as 2, 0.5 or 500m" in text


def test_reapplying_the_manifests_keeps_changed_flags_and_the_annotation_that_allows_host_access(
    kubectl: Kubectl,
) -> None:
    """An upgrade must not turn accounting off, or reject templates that were allowed before."""

    flags = ("-n", NAMESPACE, "configmap", FLAGS_CONFIGMAP)
    before = json.loads(kubectl("get", *flags, "-o", "json").stdout).get("data")
    example = ROOT / "manifests/examples/flags.yaml"
    overlay = str(ROOT / "manifests/overlays/local")
    try:
        kubectl("apply", "-f", "-", input=example.read_text().replace('"400"', '"100"'))
        kubectl("patch", *flags, "--type", "merge", "-p", json.dumps({"data": {"best-of-k-memory-ceiling": "81"}}))
        kubectl("annotate", "namespace", NAMESPACE, "--overwrite", f"{HOST_FEATURES_ANNOTATION}=,")

        kubectl("apply", "-k", overlay)
        kubectl("apply", "--server-side", "--force-conflicts", "-k", overlay)

        data = json.loads(kubectl("get", *flags, "-o", "json").stdout)["data"]
        assert (data["best-of-k-max-overcommit"], data["best-of-k-memory-ceiling"]) == ("100", "81")
        namespace = json.loads(kubectl("get", "namespace", NAMESPACE, "-o", "json").stdout)
        assert namespace["metadata"]["annotations"][HOST_FEATURES_ANNOTATION] == ","
    finally:
        kubectl("replace", "-f", "-", input=json.dumps(empty_flags_configmap(NAMESPACE) | {"data": before}))
        kubectl("annotate", "namespace", NAMESPACE, f"{HOST_FEATURES_ANNOTATION}-")
