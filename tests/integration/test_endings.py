"""What a Sandbox's status reports when its containers exit, crash or cannot start."""

import pytest

from sandberth.kube.names import Phase
from tests.integration.applying import a_template_spec
from tests.integration.bed import Object, Objects, OperatorProgram, wait_for
from tests.integration.boxes import Boxes, attempt_of, ready_pod
from tests.integration.containers import MAIN, ended, running, tell, waiting
from tests.integration.history import History

pytestmark = pytest.mark.integration


@pytest.fixture
def boxes(objects: Objects, home: str, operator: OperatorProgram) -> Boxes:
    return Boxes(objects, home)


def a_template(*names: str, **pod_fields: object) -> Object:
    return a_template_spec(**{"containers": [{"name": name, "image": "busybox"} for name in names], **pod_fields})


def final_pod(boxes: Boxes) -> None:
    """Check that the operator has not replaced the Sandbox's first Pod."""
    boxes.apply("later")
    ready_pod(boxes, "later")
    assert attempt_of(boxes.pod() or {}) == 1


@pytest.mark.parametrize("recovery", ["Recreate", "Never"])
@pytest.mark.parametrize(
    ("code", "reason"), [(1, "Error"), (137, "OOMKilled"), (139, "Error"), (128, "StartError"), (255, "Error")]
)
def test_crashed_program_fails_its_sandbox_with_exit_code_and_reason_and_is_not_retried(
    boxes: Boxes, history: History, code: int, reason: str, recovery: str
) -> None:
    boxes.apply(spec=a_template(MAIN), recovery=recovery)
    ready_pod(boxes)

    tell(boxes, "Failed", ended(code, reason))

    told = history.said("Finished", "Failed", f"exit code {code}")
    assert reason in told
    assert boxes.reason("Ready") == "Finished"
    assert boxes.status()["phase"] == Phase.FAILED
    final_pod(boxes)


def test_pod_that_exceeds_its_active_deadline_fails_its_sandbox_with_that_reason(
    boxes: Boxes, history: History
) -> None:
    boxes.apply(spec=a_template(MAIN, activeDeadlineSeconds=3600))
    ready_pod(boxes)

    why = "Pod was active on the node longer than the specified deadline"
    tell(boxes, "Failed", ended(137), reason="DeadlineExceeded", message=why)

    history.said("Finished", "Failed", f"DeadlineExceeded: {why}")
    final_pod(boxes)


def test_sandbox_reports_a_crash_loop_and_keeps_its_pod(boxes: Boxes, history: History) -> None:
    boxes.apply(spec=a_template(MAIN, restartPolicy="Always"))
    uid = ready_pod(boxes)["metadata"]["uid"]

    tell(boxes, "Running", ended(3))
    history.said("Ready", "ContainerEnded", "main ended with exit code 3")
    tell(boxes, "Running", waiting("CrashLoopBackOff", "back-off 10s restarting failed container", restarts=1))
    history.said("Ready", "CrashLoopBackOff", "back-off 10s restarting failed container")
    assert boxes.status()["phase"] == Phase.RUNNING
    assert boxes.status()["restarts"] == 1
    tell(boxes, "Running", running())

    boxes.has_reason("Ready", "PodReady")
    assert (boxes.pod() or {})["metadata"]["uid"] == uid


def test_a_sidecar_that_outlives_the_main_container_keeps_the_sandbox_running_and_not_ready(
    boxes: Boxes, history: History
) -> None:
    boxes.apply(spec=a_template(MAIN, "sidecar"))
    ready_pod(boxes)

    tell(boxes, "Running", ended(0, "Completed"), running("sidecar"))

    history.said("Ready", "ContainerEnded", "main ended with exit code 0")
    assert boxes.status()["phase"] == Phase.RUNNING
    assert "finishedAt" not in boxes.status()
    tell(boxes, "Succeeded", ended(0, "Completed"), ended(0, "Completed", "sidecar"))
    history.said("Finished", "Completed")
    final_pod(boxes)


def test_native_sidecar_exit_code_does_not_affect_the_result_of_the_sandbox(boxes: Boxes, history: History) -> None:
    sidecar = {"name": "sidecar", "image": "busybox", "restartPolicy": "Always"}
    boxes.apply(spec=a_template(MAIN, initContainers=[sidecar]))
    ready_pod(boxes)

    tell(boxes, "Running", ended(0, "Completed"), initContainerStatuses=[running("sidecar")])
    history.said("Ready", "ContainerEnded", "main ended with exit code 0")
    tell(boxes, "Succeeded", ended(0, "Completed"), initContainerStatuses=[ended(137, "Error", "sidecar")])

    history.said("Finished", "Completed", "exit code 0")
    assert boxes.status()["phase"] == Phase.SUCCEEDED


def test_sandbox_names_a_crashed_sidecar_and_stays_running(boxes: Boxes, history: History) -> None:
    boxes.apply(spec=a_template(MAIN, "sidecar"))
    ready_pod(boxes)

    tell(boxes, "Running", running(), ended(1, "Error", "sidecar"))

    history.said("Ready", "ContainerEnded", "sidecar ended with exit code 1")
    assert boxes.status()["phase"] == Phase.RUNNING


# --- programs that never start ---


@pytest.mark.parametrize(
    ("waits_for", "reason"),
    [
        ("ErrImagePull", "ImagePullFailed"),
        ("ImagePullBackOff", "ImagePullFailed"),
        ("InvalidImageName", "ImagePullFailed"),
        ("ErrImageNeverPull", "ImagePullFailed"),
        ("CrashLoopBackOff", "CrashLoopBackOff"),
        ("CreateContainerConfigError", "Starting"),
        ("CreateContainerError", "Starting"),
    ],
)
def test_sandbox_reports_why_its_container_cannot_start_and_fails_at_the_start_deadline(
    boxes: Boxes, history: History, waits_for: str, reason: str
) -> None:
    boxes.apply(spec=a_template(MAIN), annotations={"kwok.sandberth.test/pending": "true"})
    boxes.has_phase("Starting")

    tell(boxes, "Pending", waiting(waits_for, "in the kubelet's words"))

    history.said("Ready", reason, f"{waits_for}: in the kubelet's words")
    assert boxes.status()["phase"] == Phase.STARTING
    boxes.patch(spec={"lifetime": {"startDeadlineSeconds": 1}})
    history.said("Finished", "StartDeadlineExceeded", f"{waits_for} in the kubelet's words", seconds=20)
    assert boxes.status()["phase"] == Phase.FAILED
    wait_for(lambda: boxes.pod() is None, what="the Pod is gone")


def test_running_sandbox_reports_an_image_pull_failure_on_container_restart(boxes: Boxes, history: History) -> None:
    boxes.apply(spec=a_template(MAIN, restartPolicy="Always"))
    ready_pod(boxes)

    tell(boxes, "Running", waiting("ImagePullBackOff", "no such manifest", restarts=1))

    history.said("Ready", "ImagePullFailed", "no such manifest")
    assert boxes.status()["phase"] == Phase.RUNNING
