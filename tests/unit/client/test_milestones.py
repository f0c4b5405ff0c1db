"""Tests when a Sandbox has reached the state that a client waits for, and which error is raised if it has not."""

from typing import Any

import pytest

from sandberth.client.errors import (
    InvalidSandbox,
    SandboxFailed,
    SandboxNotPlaced,
    SandboxNotReady,
    SandboxTimeout,
)
from sandberth.client.milestones import Milestone, Snapshot
from sandberth.core.errors import SandberthError

MOMENT = "2030-01-01T00:00:00Z"
MILESTONES: tuple[Milestone, ...] = ("placed", "running", "ready", "finished")


def condition(kind: str, holds: bool, reason: str, message: str = "", **fields: Any) -> dict[str, Any]:
    return {
        "type": kind,
        "status": str(holds),
        "reason": reason,
        "message": message,
        "lastTransitionTime": MOMENT,
        **fields,
    }


def a_snapshot(phase: str | None = None, *conditions: dict[str, Any], **status: Any) -> Snapshot:
    status["conditions"] = list(conditions)
    if phase:
        status["phase"] = phase
    metadata = {"name": "box", "namespace": "lab", "uid": "u-1", "generation": 2}
    return Snapshot({"metadata": metadata, "spec": {"image": "x"}, "status": status})


PLACED = condition("Placed", holds=True, reason="Placed")
READY = condition("Ready", holds=True, reason="PodReady")
FAILED = condition("Finished", holds=True, reason="Failed", message="the program ended with exit code 3")


@pytest.mark.parametrize(
    ("snapshot", "reached"),
    [
        (a_snapshot(), ()),
        (a_snapshot("Pending", condition("Placed", holds=False, reason="NoEligibleNode")), ()),
        (a_snapshot("Starting", PLACED), ("placed",)),
        (a_snapshot("Running", PLACED), ("placed", "running")),
        (a_snapshot("Running", PLACED, READY), ("placed", "running", "ready")),
        (a_snapshot("Terminating", PLACED), ("placed",)),
    ],
)
def test_client_tells_from_the_status_whether_a_sandbox_is_placed_running_or_ready(
    snapshot: Snapshot, reached: tuple[Milestone, ...]
) -> None:
    assert tuple(each for each in MILESTONES if snapshot.has_reached(each)) == reached


@pytest.mark.parametrize("milestone", ["placed", "running", "ready"])
def test_waiting_for_a_failed_sandbox_raises_an_error_unless_the_awaited_state_is_finished(
    milestone: Milestone,
) -> None:
    failed = a_snapshot("Failed", PLACED, FAILED)

    with pytest.raises(SandboxFailed, match="lab/box failed: Failed, the program ended with exit code 3") as raised:
        failed.has_reached(milestone)

    assert raised.value.reason == "Failed"
    assert failed.has_reached("finished")


@pytest.mark.parametrize(("observed_generation", "raises"), [(2, True), (1, False)])
def test_client_wait_fails_on_an_invalid_pod_spec_unless_the_sandbox_was_edited_since_the_rejection(
    observed_generation: int, *, raises: bool
) -> None:
    refused = condition(
        "Placed", holds=False, reason="InvalidPod", message="spec.x: no", observedGeneration=observed_generation
    )
    snapshot = a_snapshot("Pending", refused)

    if raises:
        with pytest.raises(InvalidSandbox, match=r"spec\.x: no"):
            snapshot.has_reached("ready")
    else:
        assert not snapshot.has_reached("ready")


@pytest.mark.parametrize("milestone", ["placed", "running", "ready", "finished"])
def test_wait_timeout_error_says_why_the_sandbox_has_no_node(milestone: Milestone) -> None:
    refused = condition("Placed", holds=False, reason="NoEligibleNode", message="0 of 3 nodes")
    snapshot = a_snapshot("Pending", refused, placement={"rejected": {"Cordoned": 3}})

    error = snapshot.timeout_error(milestone, 5)

    assert isinstance(error, SandboxNotPlaced)
    assert isinstance(error, TimeoutError)
    assert (error.reason, error.rejected) == ("NoEligibleNode", {"Cordoned": 3})
    assert str(error) == "Sandbox lab/box has no node after 5 s: NoEligibleNode, 0 of 3 nodes"


def test_wait_timeout_error_mentions_that_the_operator_has_written_no_status() -> None:
    assert "the operator has written no status yet" in str(a_snapshot().timeout_error("placed", 1))


def test_wait_timeout_error_says_why_a_placed_sandbox_is_not_ready() -> None:
    waiting = condition("Ready", holds=False, reason="ImagePullFailed", message="no such image")

    error = a_snapshot("Starting", PLACED, waiting, nodeName="n1").timeout_error("ready", 5)

    assert type(error) is SandboxNotReady
    assert str(error) == "Sandbox lab/box is not ready after 5 s but Starting on n1: ImagePullFailed, no such image"


def test_client_raises_sandbox_timeout_if_a_running_sandbox_does_not_finish_in_time() -> None:
    assert type(a_snapshot("Running", PLACED, READY).timeout_error("finished", 5)) is SandboxTimeout


def test_client_says_that_it_is_older_than_the_operator_if_a_sandbox_has_an_unknown_phase() -> None:
    with pytest.raises(SandberthError, match="older than the operator"):
        a_snapshot("Hibernating").has_reached("ready")


def test_default_container_for_exec_and_logs_is_the_first_one_in_the_pod_template_of_a_sandbox() -> None:
    template = {"spec": {"containers": [{"name": "first"}, {"name": "second"}]}}

    assert a_snapshot().container == "sandbox"
    assert Snapshot({"metadata": {}, "spec": {"podTemplate": template}}).container == "first"


@pytest.mark.parametrize("milestone", ["running", "ready"])
def test_waiting_for_running_or_ready_raises_if_the_sandbox_has_already_succeeded(
    milestone,
):
    completed = condition("Finished", holds=True, reason="Completed", message="exit code 0")
    snapshot = a_snapshot("Succeeded", PLACED, completed)

    assert snapshot.has_reached("placed")
    assert snapshot.has_reached("finished")
    with pytest.raises(SandboxFailed, match=f"will not be {milestone}: Completed, exit code 0"):
        snapshot.has_reached(milestone)
