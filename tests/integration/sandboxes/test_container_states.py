"""Tests what a Sandbox's status reports when its containers exit, crash or cannot start."""

import re

import pytest

from sandberth.kube.names import Phase
from tests.integration.support.applying import a_template_spec
from tests.integration.support.cli import run_command
from tests.integration.support.containers import MAIN, ended, running, set_pod_status, waiting
from tests.integration.support.harness import Object, Objects, OperatorProgram, wait_for
from tests.integration.support.history import History
from tests.integration.support.sandboxes import Sandboxes, attempt_of, ready_pod

pytestmark = pytest.mark.integration


@pytest.fixture
def sandboxes(objects: Objects, namespace: str, operator: OperatorProgram) -> Sandboxes:
    return Sandboxes(objects, namespace)


def a_template(*names: str, **pod_fields: object) -> Object:
    return a_template_spec(**{"containers": [{"name": name, "image": "busybox"} for name in names], **pod_fields})


def final_pod(sandboxes: Sandboxes) -> None:
    """Check that the operator has not replaced the Sandbox's first Pod."""
    sandboxes.apply("later")
    ready_pod(sandboxes, "later")
    assert attempt_of(sandboxes.pod() or {}) == 1


@pytest.mark.parametrize("recovery", ["Recreate", "Never"])
@pytest.mark.parametrize(
    ("code", "reason"), [(1, "Error"), (137, "OOMKilled"), (139, "Error"), (128, "StartError"), (255, "Error")]
)
def test_crashed_program_fails_its_sandbox_with_exit_code_and_reason_and_is_not_retried(
    sandboxes: Sandboxes, history: History, code: int, reason: str, recovery: str
) -> None:
    sandboxes.apply(spec=a_template(MAIN), recovery=recovery)
    ready_pod(sandboxes)

    set_pod_status(sandboxes, "Failed", ended(code, reason))

    message = history.wait_for_reason("Finished", "Failed", f"exit code {code}")
    assert reason in message
    assert sandboxes.reason("Ready") == "Finished"
    assert sandboxes.status()["phase"] == Phase.FAILED
    final_pod(sandboxes)


def test_pod_that_exceeds_its_active_deadline_fails_its_sandbox_with_that_reason(
    sandboxes: Sandboxes, history: History
) -> None:
    sandboxes.apply(spec=a_template(MAIN, activeDeadlineSeconds=3600))
    ready_pod(sandboxes)

    why = "Pod was active on the node longer than the specified deadline"
    set_pod_status(sandboxes, "Failed", ended(137), reason="DeadlineExceeded", message=why)

    history.wait_for_reason("Finished", "Failed", f"DeadlineExceeded: {why}")
    final_pod(sandboxes)


def test_sandbox_reports_a_crash_loop_and_keeps_its_pod(sandboxes: Sandboxes, history: History) -> None:
    sandboxes.apply(spec=a_template(MAIN, restartPolicy="Always"))
    uid = ready_pod(sandboxes)["metadata"]["uid"]

    set_pod_status(sandboxes, "Running", ended(3))
    history.wait_for_reason("Ready", "ContainerEnded", "main ended with exit code 3")
    set_pod_status(
        sandboxes, "Running", waiting("CrashLoopBackOff", "back-off 10s restarting failed container", restarts=1)
    )
    history.wait_for_reason("Ready", "CrashLoopBackOff", "back-off 10s restarting failed container")
    assert sandboxes.status()["phase"] == Phase.RUNNING
    assert sandboxes.status()["restarts"] == 1
    set_pod_status(sandboxes, "Running", running())

    sandboxes.has_reason("Ready", "PodReady")
    assert (sandboxes.pod() or {})["metadata"]["uid"] == uid


def test_a_sidecar_that_outlives_the_main_container_keeps_the_sandbox_running_and_not_ready(
    sandboxes: Sandboxes, history: History
) -> None:
    sandboxes.apply(spec=a_template(MAIN, "sidecar"))
    ready_pod(sandboxes)

    set_pod_status(sandboxes, "Running", ended(0, "Completed"), running("sidecar"))

    history.wait_for_reason("Ready", "ContainerEnded", "main ended with exit code 0")
    assert sandboxes.status()["phase"] == Phase.RUNNING
    assert "finishedAt" not in sandboxes.status()
    set_pod_status(sandboxes, "Succeeded", ended(0, "Completed"), ended(0, "Completed", "sidecar"))
    history.wait_for_reason("Finished", "Completed")
    final_pod(sandboxes)


def test_native_sidecar_exit_code_does_not_affect_the_result_of_the_sandbox(
    sandboxes: Sandboxes, history: History
) -> None:
    sidecar = {"name": "sidecar", "image": "busybox", "restartPolicy": "Always"}
    sandboxes.apply(spec=a_template(MAIN, initContainers=[sidecar]))
    ready_pod(sandboxes)

    set_pod_status(sandboxes, "Running", ended(0, "Completed"), initContainerStatuses=[running("sidecar")])
    history.wait_for_reason("Ready", "ContainerEnded", "main ended with exit code 0")
    set_pod_status(
        sandboxes, "Succeeded", ended(0, "Completed"), initContainerStatuses=[ended(137, "Error", "sidecar")]
    )

    history.wait_for_reason("Finished", "Completed", "exit code 0")
    assert sandboxes.status()["phase"] == Phase.SUCCEEDED


def test_sandbox_stays_running_when_a_sidecar_crashes_and_its_status_names_the_sidecar(
    sandboxes: Sandboxes, history: History
) -> None:
    sandboxes.apply(spec=a_template(MAIN, "sidecar"))
    ready_pod(sandboxes)

    set_pod_status(sandboxes, "Running", running(), ended(1, "Error", "sidecar"))

    history.wait_for_reason("Ready", "ContainerEnded", "sidecar ended with exit code 1")
    assert sandboxes.status()["phase"] == Phase.RUNNING


# --- programs that never start ---


@pytest.mark.parametrize(
    ("waits_for", "reason"),
    [
        ("ErrImagePull", "ImagePullFailed"),
        ("ImagePullBackOff", "ImagePullFailed"),
        ("ErrImageNeverPull", "ImagePullFailed"),
        ("CrashLoopBackOff", "CrashLoopBackOff"),
        ("CreateContainerConfigError", "Starting"),
        ("CreateContainerError", "Starting"),
    ],
)
def test_sandbox_without_another_node_reports_why_it_cannot_start_and_fails_at_the_start_deadline(
    sandboxes: Sandboxes, history: History, waits_for: str, reason: str
) -> None:
    only = {"nodeSelector": {"kubernetes.io/hostname": "node-0"}}
    sandboxes.apply(spec=a_template(MAIN), annotations={"kwok.sandberth.test/pending": "true"}, placement=only)
    sandboxes.has_phase("Starting")

    set_pod_status(sandboxes, "Pending", waiting(waits_for, "in the kubelet's words"))

    history.wait_for_reason("Ready", reason, f"{waits_for}: in the kubelet's words")
    assert sandboxes.status()["phase"] == Phase.STARTING
    sandboxes.patch(spec={"lifetime": {"startDeadlineSeconds": 1}})
    history.wait_for_reason("Finished", "StartDeadlineExceeded", f"{waits_for} in the kubelet's words", seconds=20)
    assert sandboxes.status()["phase"] == Phase.FAILED
    wait_for(lambda: sandboxes.pod() is None, what="the Pod is gone")


def test_running_sandbox_reports_an_image_pull_failure_on_container_restart(
    sandboxes: Sandboxes, history: History
) -> None:
    sandboxes.apply(spec=a_template(MAIN, restartPolicy="Always"))
    ready_pod(sandboxes)

    set_pod_status(sandboxes, "Running", waiting("ImagePullBackOff", "no such manifest", restarts=1))

    history.wait_for_reason("Ready", "ImagePullFailed", "no such manifest")
    assert sandboxes.status()["phase"] == Phase.RUNNING


def test_kubectl_list_and_explain_show_a_kill_for_memory_that_the_program_has_survived(
    sandboxes: Sandboxes, history: History, cluster, kubectl
) -> None:
    sandboxes.apply(spec=a_template(MAIN))
    ready_pod(sandboxes)

    set_pod_status(sandboxes, "Succeeded", ended(0, "OOMKilled"))

    history.wait_for_reason("Finished", "Completed", "killed earlier for lack of memory")
    namespace = ("-n", sandboxes.namespace)
    assert re.search(r" 0 +true +the program ended", kubectl("get", "sandboxes", "-o", "wide", *namespace).stdout)
    listed = run_command(cluster.kubeconfig, "list", *namespace).stdout
    assert re.search(r"EXIT CODE +OOM KILLED\n.* 0 +true", listed)
    assert "Exit code: 0\nOOMKilled: " in run_command(cluster.kubeconfig, "explain", "box", *namespace).stdout
