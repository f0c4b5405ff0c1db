"""When a Sandbox has come to what is waited for, and what is said when it has not."""

from typing import Any

import pytest

from sandberth.client.errors import (
    InvalidSandbox,
    SandboxFailed,
    SandboxNotPlaced,
    SandboxNotReady,
    SandboxTimeout,
)
from sandberth.client.snapshot import Milestone, Snapshot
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
    whole = {"conditions": list(conditions), **status} | ({"phase": phase} if phase else {})
    metadata = {"name": "box", "namespace": "lab", "uid": "u-1", "generation": 2}
    return Snapshot({"metadata": metadata, "spec": {"image": "x"}, "status": whole})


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
def test_milestones_come_in_their_order(snapshot: Snapshot, reached: tuple[Milestone, ...]) -> None:
    assert tuple(each for each in MILESTONES if snapshot.has_come_to(each)) == reached


@pytest.mark.parametrize("milestone", ["placed", "running", "ready"])
def test_a_failure_ends_every_wait_but_that_for_the_end(milestone: Milestone) -> None:
    failed = a_snapshot("Failed", PLACED, FAILED)

    with pytest.raises(SandboxFailed, match="lab/box failed: Failed, the program ended with exit code 3") as raised:
        failed.has_come_to(milestone)

    assert raised.value.reason == "Failed"
    assert failed.has_come_to("finished")


@pytest.mark.parametrize(("said_of", "raises"), [(2, True), (1, False)])
def test_a_spec_that_can_be_no_pod_ends_the_wait_unless_it_was_corrected(said_of: int, *, raises: bool) -> None:
    refused = condition("Placed", holds=False, reason="InvalidPod", message="spec.x: no", observedGeneration=said_of)
    snapshot = a_snapshot("Pending", refused)

    if raises:
        with pytest.raises(InvalidSandbox, match=r"spec\.x: no"):
            snapshot.has_come_to("ready")
    else:
        assert not snapshot.has_come_to("ready")


@pytest.mark.parametrize("milestone", ["placed", "running", "ready", "finished"])
def test_without_a_node_the_lateness_counts_why(milestone: Milestone) -> None:
    refused = condition("Placed", holds=False, reason="NoEligibleNode", message="0 of 3 nodes")
    snapshot = a_snapshot("Pending", refused, placement={"rejected": {"Cordoned": 3}})

    late = snapshot.lateness(milestone, 5)

    assert isinstance(late, SandboxNotPlaced)
    assert isinstance(late, TimeoutError)
    assert (late.reason, late.rejected) == ("NoEligibleNode", {"Cordoned": 3})
    assert str(late) == "Sandbox lab/box has no node after 5 s: NoEligibleNode, 0 of 3 nodes"


def test_before_the_operator_has_looked_the_lateness_says_that() -> None:
    assert "the operator has written no status yet" in str(a_snapshot().lateness("placed", 1))


def test_on_a_node_the_lateness_tells_what_keeps_it_from_being_ready() -> None:
    waiting = condition("Ready", holds=False, reason="ImagePullFailed", message="no such image")

    late = a_snapshot("Starting", PLACED, waiting, nodeName="n1").lateness("ready", 5)

    assert type(late) is SandboxNotReady
    assert str(late) == "Sandbox lab/box is not ready after 5 s but Starting on n1: ImagePullFailed, no such image"


def test_one_that_does_not_end_is_just_late() -> None:
    assert type(a_snapshot("Running", PLACED, READY).lateness("finished", 5)) is SandboxTimeout


def test_a_status_of_the_future_is_no_reason_to_wait() -> None:
    with pytest.raises(SandberthError, match="older than the operator"):
        a_snapshot("Hibernating").has_come_to("ready")


def test_the_first_container_is_the_one_that_is_meant() -> None:
    template = {"spec": {"containers": [{"name": "first"}, {"name": "second"}]}}

    assert a_snapshot().container == "sandbox"
    assert Snapshot({"metadata": {}, "spec": {"podTemplate": template}}).container == "first"


@pytest.mark.parametrize("milestone", ["running", "ready"])
def test_one_that_succeeded_was_placed_and_is_finished_but_cannot_be_used(milestone):
    snapshot = a_snapshot(
        "Succeeded", PLACED, condition("Finished", holds=True, reason="Completed") | {"message": "exit code 0"}
    )

    assert snapshot.has_come_to("placed")
    assert snapshot.has_come_to("finished")
    with pytest.raises(SandboxFailed, match=f"will not be {milestone}: Completed, exit code 0"):
        snapshot.has_come_to(milestone)
