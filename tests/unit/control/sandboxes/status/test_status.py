"""Tests how the status of a Sandbox is built."""

from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any

import pytest

from sandberth.control.sandboxes.following.messages import exit_message, loss_message
from sandberth.control.sandboxes.reconcile.work import Stamp
from sandberth.control.sandboxes.status import building as statuses
from sandberth.control.scheduling.explanation import decision_record, no_node_message, placed_message
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.choice import NodeChoice
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.sampling import Sampler
from sandberth.kube.names import Phase, PlacedReason, ReadyReason, SandboxCondition
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.sandbox import Decision, SandboxStatus
from tests.support.builders import NOW_S, a_fleet, a_node, some_requirements
from tests.support.placing import choose
from tests.unit.pods import a_failed_pod, a_pod, a_running_pod

NOW = datetime(2026, 1, 2, 3, 4, 10, tzinfo=UTC)
LATER = NOW + timedelta(minutes=5)


def status_with_pod(pod: PodFacts, status: SandboxStatus | None = None, **changes: Any) -> SandboxStatus:
    """Return the status of a Sandbox that has the given active Pod."""
    arguments: dict[str, Any] = {
        "attempt": 1,
        "stamp": Stamp(changes.pop("generation", 1), changes.pop("now", NOW)),
        "node_ready": True,
        "removal_reason": None,
        "placed_message": "",
        "record": None,
    }
    return statuses.pod_status(status or SandboxStatus(), pod, **(arguments | changes))


def reason(status: SandboxStatus, kind: SandboxCondition) -> str | None:
    condition = status.condition(kind)
    return None if condition is None else condition.reason


# --- Status conditions ---


def test_condition_transition_time_changes_only_when_the_condition_status_changes() -> None:
    ready = SandboxCondition.READY
    first = statuses.with_condition(SandboxStatus(), ready, "Starting", "", is_true=False, stamp=Stamp(1, NOW))
    later = Stamp(2, LATER)
    same = statuses.with_condition(first, ready, "ImagePullFailed", "no such image", is_true=False, stamp=later)
    other = statuses.with_condition(same, ready, "PodReady", "", is_true=True, stamp=later)

    conditions = [status.condition(ready) for status in (first, same, other)]
    assert [c.last_transition_time if c else None for c in conditions] == [NOW, NOW, LATER]


def test_conditions_keep_the_order_that_printer_columns_rely_on() -> None:
    status = SandboxStatus()
    for kind in reversed(SandboxCondition):
        status = statuses.with_condition(status, kind, "Because", "", is_true=True, stamp=Stamp(1, NOW))

    assert [condition.type for condition in status.conditions] == ["Placed", "Finished", "Ready", "Stalled"]


@pytest.mark.parametrize(
    "before",
    [
        SandboxStatus(),
        statuses.waiting_status(SandboxStatus(), PlacedReason.NO_ELIGIBLE_NODE, "", stamp=Stamp(1, NOW)),
        status_with_pod(a_running_pod()),
    ],
    ids=["new", "waiting", "running"],
)
def test_only_a_failed_sandbox_is_stalled_and_its_other_conditions_keep_their_positions(before):
    succeeded = statuses.finished_status(before, Phase.SUCCEEDED, "Expired", "why", stamp=Stamp(1, LATER))
    failed = statuses.finished_status(before, Phase.FAILED, "Expired", "why", stamp=Stamp(1, LATER))

    *others, stalled = failed.conditions
    assert tuple(others) == succeeded.conditions
    assert (stalled.type, stalled.status, stalled.reason, stalled.message) == ("Stalled", "True", "Expired", "why")


def reason_column(status: SandboxStatus) -> str:
    """Return what kubectl shows in the column Reason: the first reason that is not "Placed"."""
    return next(each.reason for each in status.conditions if each.reason != "Placed")


@pytest.mark.parametrize("waited_for", sorted(set(PlacedReason) - {PlacedReason.PLACED}))
def test_kubectl_reason_column_shows_why_a_sandbox_ended_and_not_why_it_waited_before(waited_for: PlacedReason) -> None:
    waiting = statuses.waiting_status(SandboxStatus(), waited_for, "details", stamp=Stamp(1, NOW))

    ended = statuses.finished_status(waiting, Phase.FAILED, "Expired", "", stamp=Stamp(1, LATER))

    assert (reason_column(waiting), reason_column(ended)) == (waited_for, "Expired")
    placed = ended.condition(SandboxCondition.PLACED)
    assert placed is not None
    assert (placed.status, placed.reason, placed.last_transition_time) == ("False", waited_for, NOW)
    assert placed.message.startswith("it ended without a node")


def test_kubectl_reason_column_of_a_terminating_sandbox_does_not_show_why_it_waited_before() -> None:
    waiting = statuses.waiting_status(SandboxStatus(), PlacedReason.QUOTA_EXCEEDED, "", stamp=Stamp(1, NOW))

    assert reason_column(statuses.terminating_status(waiting, Stamp(1, LATER))) == ReadyReason.POD_LOST


@pytest.mark.parametrize(
    "before",
    [
        statuses.waiting_status(SandboxStatus(), PlacedReason.NO_ELIGIBLE_NODE, "", stamp=Stamp(1, NOW)),
        status_with_pod(a_running_pod()),
    ],
    ids=["last seen waiting", "last seen running"],
)
def test_placed_condition_of_a_finished_sandbox_names_its_node_and_gives_no_other_details(
    before: SandboxStatus,
) -> None:
    ended = statuses.finished_status(before, Phase.FAILED, "Failed", "", stamp=Stamp(1, LATER), pod=a_failed_pod())

    placed = ended.conditions[0]
    assert (placed.type, placed.status, placed.message) == ("Placed", "True", "placed on node-1")


@pytest.mark.parametrize("length", [0, 1, 1023, 1024, 1025, 50_000])
def test_long_message_is_shortened_to_fit_into_a_condition(length: int) -> None:
    shortened = statuses.shortened("x" * length)

    assert len(shortened) == min(length, 1024)
    assert shortened.endswith("…") == (length > 1024)


# --- Status of a Sandbox with an active Pod ---


def test_sandbox_with_a_pending_pod_is_starting_and_has_no_ip_address_or_start_time() -> None:
    status = status_with_pod(a_pod(pod_ip="10.0.0.1"))

    assert status.phase is Phase.STARTING
    assert (status.pod_ip, status.started_at) == (None, None)
    assert reason(status, SandboxCondition.PLACED) == PlacedReason.PLACED
    assert reason(status, SandboxCondition.READY) == ReadyReason.STARTING


def test_sandbox_status_takes_phase_node_ip_address_and_size_from_its_running_pod() -> None:
    status = status_with_pod(a_running_pod())

    assert status.phase is Phase.RUNNING
    assert (status.node_name, status.pod_name, status.pod_ip) == ("node-1", "box", "10.0.0.1")
    assert status.started_at == datetime(2026, 1, 2, 3, 4, 6, tzinfo=UTC)
    assert status.resources is not None
    assert (status.resources.cpu, status.resources.memory) == ("2", "1Gi")
    assert reason(status, SandboxCondition.READY) == ReadyReason.POD_READY


def test_sandbox_status_does_not_change_if_its_pod_is_unchanged() -> None:
    status = status_with_pod(a_running_pod())

    assert status_with_pod(a_running_pod(), status, now=LATER) == status


def test_container_restart_does_not_change_the_sandboxs_start_time() -> None:
    status = status_with_pod(a_running_pod())

    later = status_with_pod(a_running_pod(started_at="2026-01-02T09:00:00Z", restarts=1), status)

    assert later.started_at == status.started_at
    assert later.restarts == 1


def test_sandbox_gets_a_new_start_time_when_its_pod_is_replaced() -> None:
    status = status_with_pod(a_running_pod())

    later = status_with_pod(a_running_pod(started_at="2026-01-02T09:00:00Z"), status, attempt=2)

    assert later.started_at == datetime(2026, 1, 2, 9, tzinfo=UTC)


def test_a_pod_that_is_being_deleted_makes_its_sandbox_terminating() -> None:
    status = status_with_pod(a_running_pod(deleting=True), removal_reason="EvictionByEvictionAPI")

    assert status.phase is Phase.TERMINATING
    ready = status.condition(SandboxCondition.READY)
    assert ready is not None
    assert (ready.status, ready.reason) == ("False", ReadyReason.POD_LOST)
    assert "EvictionByEvictionAPI" in ready.message


def test_pod_deleted_for_an_unknown_reason_is_reported_as_being_deleted() -> None:
    ready = status_with_pod(a_running_pod(deleting=True)).condition(SandboxCondition.READY)

    assert ready is not None
    assert ready.message == "the Pod is being deleted"


def test_sandbox_on_a_not_ready_node_keeps_its_phase_and_is_reported_as_unreachable() -> None:
    status = status_with_pod(a_running_pod(), node_ready=False)

    assert status.phase is Phase.RUNNING
    assert reason(status, SandboxCondition.READY) == ReadyReason.NODE_UNREACHABLE


@pytest.mark.parametrize(
    ("waiting_reason", "expected"),
    [
        ("", ReadyReason.STARTING),
        ("ContainerCreating", ReadyReason.STARTING),
        ("ImagePullBackOff", ReadyReason.IMAGE_PULL_FAILED),
        ("ErrImagePull", ReadyReason.IMAGE_PULL_FAILED),
        ("InvalidImageName", ReadyReason.IMAGE_PULL_FAILED),
        ("CreateContainerConfigError", ReadyReason.STARTING),
    ],
)
def test_waiting_container_sets_the_reason_of_the_ready_condition(waiting_reason: str, expected: ReadyReason) -> None:
    status = status_with_pod(a_pod(waiting_reason=waiting_reason, waiting_message="the kubelet's message"))

    ready = status.condition(SandboxCondition.READY)
    assert ready is not None
    assert ready.reason == expected
    assert ("the kubelet's message" in ready.message) == (waiting_reason not in {"", "ContainerCreating"})


def test_placement_score_in_the_sandbox_status_is_dropped_on_a_new_placement_attempt_or_another_node() -> None:
    record = Decision(attempt=1, node="node-1", score=0.25)
    status = status_with_pod(a_running_pod(), record=record)

    assert status.placement == record
    assert status_with_pod(a_running_pod(), status).placement == record
    assert status_with_pod(a_running_pod(), status, attempt=2).placement == Decision(attempt=2, node="node-1")
    moved = status_with_pod(a_running_pod(node_name="node-2"), status)
    assert moved.placement == Decision(attempt=1, node="node-2")


def test_placed_condition_keeps_its_message_when_the_sandbox_generation_changes() -> None:
    status = status_with_pod(a_running_pod(), placed_message="node-1 has the lowest load")

    later = status_with_pod(a_running_pod(), status, generation=2)

    placed = later.condition(SandboxCondition.PLACED)
    assert placed is not None
    assert (placed.message, placed.observed_generation) == ("node-1 has the lowest load", 2)


# --- Status of a Sandbox without a Pod ---


def test_status_of_a_pending_sandbox_names_no_node_or_pod() -> None:
    status = statuses.waiting_status(
        status_with_pod(a_running_pod()), PlacedReason.POD_LOST, "gone", stamp=Stamp(3, LATER)
    )

    assert status.phase is Phase.PENDING
    assert (status.node_name, status.pod_name, status.pod_ip) == (None, None, None)
    assert status.observed_generation == 3
    assert reason(status, SandboxCondition.READY) == ReadyReason.POD_LOST


@pytest.mark.parametrize("why", [each for each in PlacedReason if each is not PlacedReason.PLACED])
def test_first_status_of_a_waiting_sandbox_says_that_it_is_not_ready(why: PlacedReason) -> None:
    status = statuses.waiting_status(SandboxStatus(), why, "", stamp=Stamp(1, NOW))

    assert [(each.type, each.status) for each in status.conditions] == [("Placed", "False"), ("Ready", "False")]


@pytest.mark.parametrize("sampler", list(Sampler))
def test_placement_details_in_the_status_name_the_sampler_and_count_the_compared_nodes(sampler: Sampler) -> None:
    fleet = a_fleet(*(a_node(f"n{number}") for number in range(30)))
    parameters = Parameters(12, sampler=sampler)
    decision = choose(fleet, some_requirements(), parameters=parameters, rng=Random(0), now_s=NOW_S)

    record = decision_record(decision, 1, parameters, NOW)

    assert record.flags is not None
    assert record.flags.sampler == sampler.value
    assert (record.sampled, len(record.candidates)) == (12, 10)
    assert "of 12 compared" in placed_message(decision, parameters, some_requirements(), [])


def test_message_for_a_sandbox_that_fits_no_node_lists_the_most_frequent_rejection_first() -> None:
    decision = NodeChoice(None, rejected={Rejection.CORDONED: 1, Rejection.NODE_NOT_READY: 4})

    fleet = a_fleet(*(a_node(f"n{number}") for number in range(5)))
    empty = a_fleet()
    empty.forget_node("uid-of-node-a")

    message = no_node_message(decision, fleet, some_requirements(), Parameters(), now_s=0)

    assert message.startswith("0 of 5 nodes are eligible: 4 ")
    assert f"1 {Rejection.CORDONED}" in message
    assert no_node_message(decision, empty, some_requirements(), Parameters(), now_s=0) == "the cluster has no nodes"


def test_message_of_a_pending_sandbox_says_that_its_preferred_node_does_not_exist() -> None:
    decision = NodeChoice(None, rejected={Rejection.CORDONED: 1}, preferred=False)

    assert "the preferred node nowhere does not exist" in no_node_message(
        decision, a_fleet(), some_requirements(preferred_node="nowhere"), Parameters(), now_s=0
    )


# --- Status of a finished Sandbox ---


def test_status_of_a_finished_sandbox_keeps_its_node_and_placement_details() -> None:
    status = statuses.finished_status(
        status_with_pod(a_running_pod()),
        Phase.FAILED,
        "Failed",
        "exit code 1",
        stamp=Stamp(1, LATER),
        pod=a_failed_pod(finished_at="2026-01-02T03:05:00Z"),
        attempt=1,
    )

    assert (status.phase, status.node_name, status.pod_ip) == (Phase.FAILED, "node-1", "10.0.0.1")
    assert status.finished_at == datetime(2026, 1, 2, 3, 5, tzinfo=UTC)
    assert status.placement == Decision(attempt=1, node="node-1")
    assert reason(status, SandboxCondition.FINISHED) == "Failed"
    assert reason(status, SandboxCondition.READY) == ReadyReason.FINISHED
    assert reason(status, SandboxCondition.PLACED) == PlacedReason.PLACED


def test_status_of_a_finished_sandbox_shows_the_attempt_number_and_node_of_its_final_pod() -> None:
    earlier = status_with_pod(a_running_pod())

    status = statuses.finished_status(
        earlier, Phase.FAILED, "Failed", "", stamp=Stamp(1, LATER), pod=a_failed_pod(node_name="node-2"), attempt=3
    )

    assert status.placement == Decision(attempt=3, node="node-2")


def test_sandbox_that_finishes_without_a_pod_gets_the_current_time_as_its_finish_time() -> None:
    status = statuses.finished_status(SandboxStatus(), Phase.SUCCEEDED, "Expired", "", stamp=Stamp(1, LATER))

    assert (status.finished_at, status.node_name, status.placement) == (LATER, None, None)


@pytest.mark.parametrize(
    ("pod", "expected"),
    [
        (a_running_pod(phase="Succeeded"), "the program ended with exit code 0"),
        (a_failed_pod(exit_code=3), "exit code 3; Error"),
        (a_failed_pod(exit_code=137, exit_reason="OOMKilled"), "exit code 137; OOMKilled"),
        (
            a_failed_pod(exit_code=None, exit_reason="", reason="Evicted", message="low on memory"),
            "Evicted: low on memory",
        ),
        (a_failed_pod(exit_code=None, exit_reason=""), "the Pod failed"),
    ],
)
def test_exit_message_describes_how_the_program_ended(pod: PodFacts, expected: str) -> None:
    assert exit_message(pod) == expected


@pytest.mark.parametrize(
    ("pod", "expected"),
    [
        (a_failed_pod(deleting=True, disruption="EvictionByEvictionAPI"), "EvictionByEvictionAPI"),
        (a_running_pod(phase="Succeeded", deleting=True), "it was deleted"),
        (
            a_failed_pod(reason="Evicted", message="full", disruption="TerminationByKubelet", exit_code=None),
            "Evicted: full",
        ),
        (
            a_failed_pod(exit_code=255, exit_reason="Unknown"),
            "its program ended unseen, as when its node restarts",
        ),
    ],
)
def test_message_for_a_lost_pod_names_the_cause_instead_of_the_exit_code(pod: PodFacts, expected: str) -> None:
    assert loss_message(pod) == expected
