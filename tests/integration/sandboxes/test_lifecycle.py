"""Tests the normal lifecycle of a Sandbox: starting, running, exiting, expiring and being cleaned up."""

import os
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.integration.conftest import Kubectl
from tests.integration.support.applying import a_sandbox, an_image_spec
from tests.integration.support.harness import Objects, OperatorProgram, wait_for
from tests.integration.support.history import History
from tests.integration.support.node_group import condition
from tests.integration.support.sandboxes import Sandboxes, attempt_of, ready_pod, simulate, wait_until_views_match_pods
from tests.support import documents

pytestmark = [pytest.mark.integration, pytest.mark.versions]

NOWHERE = {"nodeSelector": {"example.com/no-such": "node"}}


@pytest.fixture
def sandboxes(objects: Objects, namespace: str, operator: OperatorProgram) -> Sandboxes:
    return Sandboxes(objects, namespace)


def in_seconds(seconds: float) -> str:
    return (datetime.now(UTC) + timedelta(seconds=seconds)).strftime("%Y-%m-%dT%H:%M:%SZ")


@pytest.mark.main_path
def test_running_sandbox_has_a_pod_ip_a_start_time_and_a_ready_condition(sandboxes: Sandboxes) -> None:
    sandboxes.apply()

    status = sandboxes.has_phase("Running")

    pod = ready_pod(sandboxes)
    assert status["podIP"] == pod["status"]["podIP"]
    assert status["podName"] == "box"
    assert status["nodeName"] == pod["spec"]["nodeName"]
    assert status["startedAt"]
    assert "finishedAt" not in status
    assert status["observedGeneration"] == 1
    assert [(c["type"], c["status"], c["reason"]) for c in status["conditions"]] == [
        ("Placed", "True", "Placed"),
        ("Ready", "True", "PodReady"),
    ]


@pytest.mark.main_path
def test_status_write_preserves_the_field_ownership_of_a_server_side_apply(
    sandboxes: Sandboxes, kubectl: Kubectl
) -> None:
    def apply(labels: dict[str, str], annotations: dict[str, str]) -> None:
        manifest = a_sandbox(sandboxes.namespace, an_image_spec("100m", "64Mi"), labels=labels, annotations=annotations)
        kubectl("apply", "--server-side", "--field-manager=team", "-f", "-", input=manifest)

    apply({"team": "red", "tier": "one"}, {"note": "of the first hour"})
    sandboxes.has_phase("Running")
    apply({"team": "red"}, {})

    sandbox = sandboxes.sandbox()
    assert sandbox is not None
    assert sandbox["metadata"]["labels"] == {"team": "red"}
    assert "annotations" not in sandbox["metadata"]
    assert sandbox["spec"]["image"] == an_image_spec("100m", "64Mi")["image"]
    owned = {owner["manager"]: owner["fieldsV1"] for owner in sandbox["metadata"]["managedFields"]}
    assert owned.pop("team").keys() == {"f:metadata", "f:spec"}
    assert list(owned.values()) == [{"f:status": {}}], "no more than that is kept of a status"


@pytest.mark.main_path
def test_client_side_apply_still_owns_its_labels_and_annotations_after_the_operator_writes_the_status(
    sandboxes, kubectl
) -> None:
    manifest = a_sandbox(
        sandboxes.namespace, an_image_spec("100m", "64Mi"), labels={"team": "red"}, annotations={"n": "1"}
    )
    kubectl("apply", "-f", "-", input=manifest)

    sandboxes.has_phase("Running")

    (owned,) = [
        owner["fieldsV1"]["f:metadata"]
        for owner in sandboxes.sandbox()["metadata"]["managedFields"]
        if owner["manager"] == "kubectl-client-side-apply"
    ]
    assert owned["f:labels"].keys() == {".", "f:team"}
    assert owned["f:annotations"].keys() == {".", "f:n", "f:kubectl.kubernetes.io/last-applied-configuration"}


def test_sandbox_is_starting_while_its_pod_is_pending(sandboxes: Sandboxes) -> None:
    sandboxes.apply(annotations=simulate(pending="true"))

    status = sandboxes.has_phase("Starting")

    assert condition(status, "Placed")["status"] == "True"
    assert condition(status, "Ready")["reason"] == "Starting"
    assert "podIP" not in status
    assert "startedAt" not in status


def test_sandbox_succeeds_when_its_program_exits_with_0(sandboxes: Sandboxes) -> None:
    sandboxes.apply(annotations=simulate(exit="0", exit_after="300ms"))

    status = sandboxes.has_phase("Succeeded")

    assert condition(status, "Finished")["reason"] == "Completed"
    assert condition(status, "Ready")["reason"] == "Finished"
    assert status["startedAt"] <= status["finishedAt"]
    assert sandboxes.pod() is not None, "the logs of a finished program stay readable"


def test_sandbox_fails_and_reports_the_exit_code_when_its_program_exits_nonzero(sandboxes: Sandboxes) -> None:
    sandboxes.apply(annotations=simulate(exit="3", exit_after="300ms"))

    status = sandboxes.has_phase("Failed")

    finished = condition(status, "Finished")
    assert finished["reason"] == "Failed"
    assert "exit code 3" in finished["message"]
    assert attempt_of(sandboxes.pod() or {}) == 1


def test_finished_sandbox_frees_its_node_capacity(sandboxes: Sandboxes, objects: Objects) -> None:
    sandboxes.apply("short", an_image_spec("500", "1Gi"), annotations=simulate(exit="0", exit_after="200ms"))
    node = sandboxes.has_phase("Succeeded", "short")["nodeName"]

    sandboxes.apply("next", an_image_spec("500", "1Gi"), placement={"preferredNode": node})

    assert sandboxes.has_phase("Running", "next")["nodeName"] == node
    wait_until_views_match_pods(objects)


def test_a_finished_sandbox_never_gets_another_pod(sandboxes: Sandboxes) -> None:
    sandboxes.apply(annotations=simulate(exit="0", exit_after="200ms"))
    before = sandboxes.has_phase("Succeeded")

    sandboxes.delete_pod()
    wait_for(lambda: sandboxes.pod() is None, what="the Pod is gone")
    # Changing a label makes the operator reconcile the Sandbox again.
    sandboxes.patch(metadata={"labels": {"touched": "yes"}})
    sandboxes.apply("later")
    sandboxes.has_phase("Running", "later")

    assert sandboxes.pod() is None
    assert sandboxes.status() == before


@pytest.mark.parametrize("hangs", [False, True])
def test_script_of_the_manual_fails_only_for_a_job_that_its_shutdown_time_has_ended(sandboxes, cluster, hangs):
    page = Path(__file__).parents[3] / "docs/lifetime.md"
    script = "\n".join(documents.commands(page, "Did the program succeed?", "sandberth"))
    sandboxes.apply("job", annotations={} if hangs else simulate(exit="0"))
    if hangs:
        sandboxes.has_phase("Running", "job")
        sandboxes.patch("job", spec={"lifetime": {"shutdownTime": in_seconds(0)}})
    path = f"{cluster.kubectl.parent}:{sys.prefix}/bin"
    environment = os.environ | {"PATH": path, "KUBECONFIG": str(cluster.kubeconfig)}
    script = script.replace(" job ", f" job -n {sandboxes.namespace} ")

    result = subprocess.run(["/bin/sh", "-ec", script], env=environment, capture_output=True, text=True, check=False)

    assert ("is finished: Succeeded" in result.stdout) != hangs
    assert ("Failed, Expired" in result.stderr) == hangs
    assert result.returncode == (1 if hangs else 0)


def test_running_sandbox_and_its_pod_are_stopped_at_the_shutdown_time(sandboxes: Sandboxes) -> None:
    sandboxes.apply(lifetime={"shutdownTime": in_seconds(12)})
    sandboxes.has_phase("Running")

    status = sandboxes.has_phase("Failed", seconds=40)

    assert condition(status, "Finished")["reason"] == "Expired"
    wait_for(lambda: sandboxes.pod() is None, what="the Pod is gone")
    assert sandboxes.sandbox() is not None


def test_sandbox_with_a_shutdown_time_in_the_past_finishes_without_getting_a_pod(sandboxes: Sandboxes) -> None:
    sandboxes.apply(lifetime={"shutdownTime": in_seconds(-60)})

    status = sandboxes.has_phase("Failed")

    assert condition(status, "Finished")["reason"] == "Expired"
    assert "nodeName" not in status
    assert sandboxes.pod() is None


def test_sandbox_that_waits_for_a_node_finishes_at_its_shutdown_time(sandboxes: Sandboxes) -> None:
    sandboxes.apply(placement=NOWHERE, lifetime={"shutdownTime": in_seconds(12)})
    sandboxes.has_reason("Placed", "NoEligibleNode")

    sandboxes.has_phase("Failed", seconds=40)

    assert sandboxes.reason("Finished") == "Expired"


@pytest.mark.main_path
def test_shutdown_time_set_on_a_running_sandbox_takes_effect_at_once(sandboxes: Sandboxes) -> None:
    sandboxes.apply()
    sandboxes.has_phase("Running")

    sandboxes.patch(spec={"lifetime": {"shutdownTime": in_seconds(3600)}})
    wait_for(lambda: sandboxes.status().get("observedGeneration") == 2, what="the later time is seen")
    assert sandboxes.status()["phase"] == "Running"
    sandboxes.patch(spec={"lifetime": {"shutdownTime": in_seconds(-1)}})

    status = sandboxes.has_phase("Failed")
    assert status["observedGeneration"] == 3


@pytest.mark.smoke
def test_finished_sandbox_is_deleted_when_its_ttl_expires(sandboxes: Sandboxes, history: History) -> None:
    ended = simulate(exit="0", exit_after="200ms")
    sandboxes.apply("at-once", lifetime={"ttlSecondsAfterFinished": 0}, annotations=ended)
    sandboxes.apply("soon", lifetime={"ttlSecondsAfterFinished": 6}, annotations=ended)
    sandboxes.apply("later", lifetime={"ttlSecondsAfterFinished": 3600}, annotations=ended)

    history.wait_for_reason("Finished", "Completed", name="soon")

    sandboxes.is_gone("at-once")
    sandboxes.is_gone("soon")
    assert sandboxes.status("later")["phase"] == "Succeeded"


@pytest.mark.smoke
def test_pod_that_misses_the_start_deadline_fails_its_sandbox_and_is_deleted(sandboxes: Sandboxes) -> None:
    sandboxes.apply(annotations=simulate(pending="true"))
    sandboxes.has_phase("Starting")
    sandboxes.patch(spec={"lifetime": {"startDeadlineSeconds": 2}})

    status = sandboxes.has_phase("Failed")

    assert condition(status, "Finished")["reason"] == "StartDeadlineExceeded"
    assert "2 s" in condition(status, "Finished")["message"]
    wait_for(lambda: sandboxes.pod() is None, what="the Pod is gone")
    assert sandboxes.status()["phase"] == "Failed"


def test_start_deadline_does_not_run_while_a_sandbox_waits_for_a_node(sandboxes: Sandboxes) -> None:
    sandboxes.apply(placement=NOWHERE, lifetime={"startDeadlineSeconds": 1})
    sandboxes.has_reason("Placed", "NoEligibleNode")

    sandboxes.apply("clock", lifetime={"startDeadlineSeconds": 1}, annotations=simulate(pending="true"))
    # Both Sandboxes have the same start deadline. Once the newer one has missed it, the older one would have failed
    # too if waiting for a node counted towards the deadline.
    sandboxes.has_phase("Failed", "clock")

    assert sandboxes.status()["phase"] == "Pending"


def test_lifetime_change_of_a_running_sandbox_updates_observed_generation_and_keeps_the_pod(
    sandboxes: Sandboxes,
) -> None:
    sandboxes.apply()
    pod = ready_pod(sandboxes)

    sandboxes.patch(spec={"lifetime": {"ttlSecondsAfterFinished": 99}})

    wait_for(lambda: sandboxes.status().get("observedGeneration") == 2, what="the new generation is observed")
    conditions = sandboxes.status()["conditions"]
    assert {c["observedGeneration"] for c in conditions} == {2}
    assert (sandboxes.pod() or {})["metadata"]["uid"] == pod["metadata"]["uid"]


def test_sandbox_becomes_not_ready_when_its_pod_does(sandboxes: Sandboxes, objects: Objects) -> None:
    sandboxes.apply()
    ready_pod(sandboxes)

    conditions = [{"type": "Ready", "status": "False", "lastTransitionTime": in_seconds(0)}]
    objects.patch("Pod", "box", {"status": {"conditions": conditions}}, sandboxes.namespace, status=True)

    ready = sandboxes.has_reason("Ready", "Starting")
    assert ready["status"] == "False"
    assert sandboxes.status()["phase"] == "Running"
