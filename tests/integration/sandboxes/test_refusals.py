"""Rejected Pod creates: the Sandbox shows the error, retries with backoff, and runs once the cause is gone."""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest
from kubernetes.client.exceptions import ApiException

from sandberth.kube import names
from tests.integration.conftest import Kubectl
from tests.integration.support.applying import an_image_spec
from tests.integration.support.harness import AuditLog, Object, Objects, OperatorProgram, wait_for
from tests.integration.support.node_group import condition, pod_creates
from tests.integration.support.sandboxes import Sandboxes, ready_pod, simulate

pytestmark = pytest.mark.integration

POLICY = "admissionregistration.k8s.io/v1"


@pytest.fixture
def sandboxes(objects: Objects, namespace: str, operator: OperatorProgram) -> Sandboxes:
    return Sandboxes(objects, namespace)


def a_quota(namespace: str, **hard: str) -> Object:
    return {
        "apiVersion": "v1",
        "kind": "ResourceQuota",
        "metadata": {"name": "quota", "namespace": namespace},
        "spec": {"hard": hard},
    }


def with_quota(objects: Objects, namespace: str, pods: int) -> None:
    objects.create(a_quota(namespace, pods=str(pods)))
    counted = "the quota is counted"
    wait_for(
        lambda: (objects.get("ResourceQuota", "quota", namespace) or {}).get("status", {}).get("used"), 20, counted
    )


def creates(audit: AuditLog, since: int, namespace: str) -> int:
    return sum(w.namespace == namespace and w.verb == "create" for w in audit.writes(since))


@pytest.mark.smoke
def test_sandbox_over_quota_reports_the_api_error_and_runs_when_another_pod_is_deleted(
    sandboxes: Sandboxes, objects: Objects, audit: AuditLog
) -> None:
    with_quota(objects, sandboxes.namespace, 1)
    since = audit.position()
    sandboxes.apply("first")
    sandboxes.has_phase("Running", "first")
    sandboxes.apply("second")

    placed = sandboxes.has_reason("Placed", "QuotaExceeded", "second")
    assert "exceeded quota: quota" in placed["message"]
    assert sandboxes.status("second")["phase"] == "Pending"
    assert "nodeName" not in sandboxes.status("second")
    # Let time pass by waiting until the quota also blocks a third Sandbox. If the operator retried creating the Pod of
    # Sandbox "second" without backoff, the count of create requests below would show it.
    sandboxes.apply("clock", annotations=simulate())
    sandboxes.has_reason("Placed", "QuotaExceeded", "clock")
    assert creates(audit, since, sandboxes.namespace) <= 14, (
        "with growing pauses: a seventh try of one comes after 50 s"
    )

    sandboxes.delete("first")

    wait_for(lambda: sandboxes.phases()["Running"] == 1, 40, "one of the two runs")
    sandboxes.delete("second")
    sandboxes.has_phase("Running", "clock", 40)


def test_all_pending_sandboxes_run_after_the_quota_is_raised(
    sandboxes: Sandboxes, objects: Objects, audit: AuditLog, operator: OperatorProgram
) -> None:
    def quota_reads() -> list[str]:
        return [line for line in operator.metrics().splitlines() if 'resource="resourcequotas"' in line]

    with_quota(objects, sandboxes.namespace, 0)
    earlier_reads = quota_reads()
    for number in range(12):
        sandboxes.apply(f"box-{number}")
    for number in range(12):
        sandboxes.has_reason("Placed", "QuotaExceeded", f"box-{number}")
    wait_for(lambda: quota_reads() != earlier_reads, what="the operator polls the quota")

    objects.patch("ResourceQuota", "quota", {"spec": {"hard": {"pods": "50"}}}, sandboxes.namespace)

    def hard() -> object:
        return (objects.get("ResourceQuota", "quota", sandboxes.namespace) or {})["status"]["hard"]["pods"]

    wait_for(lambda: hard() == "50", 60, "the quota counts")
    since = audit.position()

    sandboxes.all_run(12, 60)
    assert creates(audit, since, sandboxes.namespace) <= 12 + 24


@pytest.fixture
def no_pods_policy(objects: Objects, namespace: str) -> Iterator[str]:
    """Create an admission policy that denies all Pods in the namespace, and return its name."""
    name = f"no-pods-in-{namespace}"
    here = {"matchLabels": {"kubernetes.io/metadata.name": namespace}}
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    spec: dict[str, Any] = {
        "failurePolicy": "Fail",
        "matchConstraints": {"namespaceSelector": here, "resourceRules": [rule]},
        "validations": [{"expression": "false", "message": "no pods on a Sunday"}],
    }
    kind = "ValidatingAdmissionPolicy"
    objects.create({"apiVersion": POLICY, "kind": kind, "metadata": {"name": name}, "spec": spec})
    binding = {"policyName": name, "validationActions": ["Deny"]}
    objects.create({"apiVersion": POLICY, "kind": f"{kind}Binding", "metadata": {"name": name}, "spec": binding})
    yield name
    objects.delete(f"{kind}Binding", name)
    objects.delete(kind, name)


def test_sandbox_denied_by_an_admission_policy_reports_it_and_runs_when_the_policy_is_removed(
    sandboxes: Sandboxes, objects: Objects, no_pods_policy: str
) -> None:
    number = iter(range(1000))

    def refused() -> bool:  # The API server enforces a new policy only after a short delay.
        name = f"box-{next(number)}"
        sandboxes.apply(name)
        wait_for(lambda: sandboxes.status(name).get("phase") in {"Pending", "Running"}, what="an answer")
        return sandboxes.reason("Placed", name) == "RefusedByPolicy"

    wait_for(refused, 60, "the policy acts")
    name = f"box-{next(number) - 1}"
    assert "no pods on a Sunday" in sandboxes.message("Placed", name)

    objects.delete("ValidatingAdmissionPolicyBinding", no_pods_policy)

    sandboxes.has_phase("Running", name, 60)


def test_sandbox_denied_by_pod_security_reports_why_and_runs_when_corrected(
    sandboxes: Sandboxes, objects: Objects, kubectl: Kubectl
) -> None:
    label = {"pod-security.kubernetes.io/enforce": "restricted"}
    objects.patch("Namespace", sandboxes.namespace, {"metadata": {"labels": label}})
    probe = ("run", "probe", "--image=busybox", "--dry-run=server", "-n", sandboxes.namespace)
    wait_for(lambda: kubectl(*probe, check=False).returncode, what="the label acts")
    containers = [{"name": "main", "image": "busybox", "securityContext": {"runAsUser": 0}}]
    sandboxes.apply(spec={"podTemplate": {"spec": {"containers": containers}}})

    placed = sandboxes.has_reason("Placed", "RefusedByPolicy")
    assert "PodSecurity" in placed["message"]
    assert "runAsNonRoot" in placed["message"]

    good = [{"name": "main", "image": "busybox", "securityContext": {"runAsNonRoot": True}}]
    sandboxes.patch(spec={"podTemplate": {"spec": {"containers": good}}})
    sandboxes.has_phase("Running")


def test_sandbox_with_a_template_typo_reports_the_api_error_and_runs_when_corrected(sandboxes: Sandboxes) -> None:
    containers = [{"name": "main", "image": "busybox"}]
    sandboxes.apply(spec={"podTemplate": {"spec": {"containers": containers, "restartPolcy": "Never"}}})

    placed = sandboxes.has_reason("Placed", "InvalidPod")
    assert "restartPolcy" in placed["message"]
    assert placed["observedGeneration"] == 1

    sandboxes.patch(spec={"podTemplate": {"spec": {"restartPolcy": None}}})
    status = sandboxes.has_phase("Running")
    assert status["observedGeneration"] == 2


def test_operator_retries_with_backoff_if_the_api_server_refuses_to_create_a_pod(
    sandboxes: Sandboxes, audit: AuditLog
) -> None:
    since = audit.position()
    began = time.monotonic()
    sandboxes.apply("wrong", an_image_spec("100m", "64Mi", serviceAccountName="no-such-account"))
    wait_for(lambda: len(pod_creates(audit, sandboxes.namespace, since)) >= 4, 60, "it is tried a fourth time")

    # The fourth Pod create follows backoffs of 1, 2 and 4 s, minus up to 20 % jitter. A busy machine only adds time.
    assert time.monotonic() - began > 0.8 + 1.6 + 3.2
    assert sandboxes.reason("Placed", "wrong") == "RefusedByPolicy"
    writes = [w for w in audit.writes(since) if (w.namespace, w.name) == (sandboxes.namespace, "wrong")]
    patches = [w for w in writes if w.resource == "sandboxes/status"]
    assert 1 <= len(patches) <= 2, "the refusal, and before it that the first create takes long, where it does"


def test_sandbox_with_a_missing_service_account_runs_once_the_account_is_created(
    sandboxes: Sandboxes, objects: Objects
) -> None:
    sandboxes.apply(spec=an_image_spec("100m", "64Mi", serviceAccountName="late"))
    assert "late" in sandboxes.has_reason("Placed", "RefusedByPolicy")["message"]

    account = {"apiVersion": "v1", "kind": "ServiceAccount"}
    objects.create({**account, "metadata": {"name": "late", "namespace": sandboxes.namespace}})

    sandboxes.has_phase("Running", seconds=40)


def test_sandboxes_with_malformed_templates_do_not_block_valid_ones(sandboxes: Sandboxes) -> None:
    bad = {"podTemplate": {"spec": {"containers": [{"name": "main", "image": "busybox", "ports": "none"}]}}}
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda n: sandboxes.apply(f"bad-{n}", bad), range(3)))
        list(threads.map(lambda n: sandboxes.apply(f"good-{n}"), range(20)))

    wait_for(lambda: sandboxes.phases() == {"Running": 20, "Pending": 3}, 40, "the good ones run")

    for number in range(3):
        sandboxes.has_reason("Placed", "InvalidPod", f"bad-{number}")


def test_pod_matches_the_latest_spec_when_a_spec_change_races_with_placement(
    sandboxes: Sandboxes, objects: Objects
) -> None:
    numbers = range(15)
    for number in numbers:
        sandboxes.apply(f"box-{number}")
        with suppress(ApiException):  # The API server rejects a spec change if the Sandbox is already placed.
            sandboxes.patch(f"box-{number}", spec={"image": "busybox:corrected"})

    sandboxes.all_run(len(numbers))

    for number in numbers:
        sandbox = sandboxes.sandbox(f"box-{number}") or {}
        pod = sandboxes.pod(f"box-{number}") or {}
        assert pod["spec"]["containers"][0]["image"] == sandbox["spec"]["image"]
        assert pod["metadata"]["annotations"][names.GENERATION_ANNOTATION] == str(sandbox["metadata"]["generation"])
    assert sandboxes.one_pod_each()


def test_sandboxes_whose_pods_cannot_be_created_leave_the_capacity_to_other_sandboxes(
    sandboxes: Sandboxes, objects: Objects
) -> None:
    account = {"serviceAccountName": "no-such-account"}
    # Each Sandbox fills a node, so all ten valid ones run only if the rejected ones release their reservations.
    for number in range(4):
        sandboxes.apply(f"bad-{number}", an_image_spec("500", "1Gi", **account))
    for number in range(10):
        sandboxes.apply(f"good-{number}", an_image_spec("500", "1Gi"))

    wait_for(lambda: sandboxes.phases()["Running"] == 10, 40, "all nodes are full of good ones")

    wait_for(
        lambda: condition(sandboxes.status("bad-0"), "Placed").get("status") == "False",
        what="an invalid Sandbox reports why it is not placed",
    )
    ready_pod(sandboxes, "good-9")
