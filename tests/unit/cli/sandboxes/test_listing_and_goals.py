"""Tests what `sandberth list` shows of a Sandbox, and when `sandberth wait` stops waiting."""

from datetime import UTC, datetime
from typing import Any

import pytest

from sandberth.cli.common.output import Styled
from sandberth.cli.sandboxes.goals import Goal, verdict
from sandberth.cli.sandboxes.listing import age, duration_text, is_asked_for, row, state_text
from sandberth.kube.defaults import IDLE
from sandberth.kube.names import Phase

NOW = datetime(2030, 1, 1, 12, tzinfo=UTC)


def a_sandbox(phase: str | None, *conditions: tuple[str, str, str, str], **metadata: Any) -> dict[str, Any]:
    status: dict[str, Any] = {} if phase is None else {"phase": phase}
    if conditions:
        keys = ("type", "status", "reason", "message")
        status["conditions"] = [dict(zip(keys, condition, strict=True)) for condition in conditions]
    meta = {"name": "box", "namespace": "team", "uid": "u", "creationTimestamp": "2030-01-01T11:57:30Z", **metadata}
    return {"metadata": meta, "status": status}


PLACED = ("Placed", "True", "Placed", "")
RUNNING = a_sandbox("Running", PLACED, ("Ready", "False", "Starting", "the probe has not passed yet"))
READY = a_sandbox("Running", PLACED, ("Ready", "True", "PodReady", ""))
PENDING = a_sandbox("Pending", ("Placed", "False", "NoEligibleNode", "0 of 3 nodes are eligible: 3 Full"))
FAILED = a_sandbox("Failed", PLACED, ("Finished", "True", "Failed", "exit code 3; Error"))
EXPIRED = a_sandbox("Succeeded", PLACED, ("Finished", "True", "Expired", ""))
EXPIRED["status"]["startedAt"] = "2026-12-01T00:00:00Z"
LEAVING = a_sandbox("Running", PLACED, ("Ready", "True", "PodReady", ""), deletionTimestamp="2030-01-01T11:59:00Z")
NEW = a_sandbox(None)


@pytest.mark.parametrize(
    ("sandbox", "goal", "met"),
    [
        (NEW, Goal.READY, None),
        (PENDING, Goal.READY, None),
        (RUNNING, Goal.READY, None),
        (READY, Goal.READY, True),
        (RUNNING, Goal.RUNNING, True),
        (PENDING, Goal.RUNNING, None),
        (EXPIRED, Goal.RUNNING, False),
        (FAILED, Goal.READY, False),
        (FAILED, Goal.FINISHED, False),
        (EXPIRED, Goal.FINISHED, False),
        (EXPIRED | {"spec": {"command": list(IDLE)}}, Goal.FINISHED, True),
        (READY, Goal.FINISHED, None),
        (LEAVING, Goal.READY, False),
        # The Pod of a terminating Sandbox may still succeed, so the command keeps waiting.
        (LEAVING, Goal.FINISHED, None),
        (LEAVING, Goal.DELETED, None),
        (FAILED, Goal.DELETED, None),
    ],
)
def test_wait_command_ends_when_the_awaited_state_is_reached_or_can_no_longer_be_reached(
    sandbox: dict[str, Any], goal: Goal, met: bool | None
) -> None:
    end = verdict(sandbox, goal, existed=True)

    assert (end.is_met if end else None) is met


@pytest.mark.parametrize(
    ("goal", "existed", "met", "text"),
    [
        (Goal.DELETED, True, True, "is deleted"),
        (Goal.DELETED, False, True, "does not exist"),
        (Goal.READY, True, False, "was deleted meanwhile"),
        (Goal.READY, False, False, "does not exist"),
    ],
)
def test_wait_command_succeeds_for_a_missing_sandbox_only_if_it_waits_for_deletion(
    goal: Goal, existed: bool, met: bool, text: str
) -> None:
    end = verdict(None, goal, existed=existed)

    assert end is not None
    assert (end.is_met, end.text) == (met, text)


def test_messages_of_the_wait_command_include_the_sandbox_phase_and_reason() -> None:
    end = verdict(FAILED, Goal.READY, existed=True)

    assert end is not None
    assert end.text == "will not be ready: it is Failed: exit code 3; Error"
    assert state_text(PENDING) == "Pending, NoEligibleNode: 0 of 3 nodes are eligible: 3 Full"
    assert state_text(NEW) == "not seen by the operator yet"


def test_list_command_shows_phase_and_reason_and_leaves_unknown_values_empty() -> None:
    cells = row(PENDING, NOW, with_namespace=True)
    blank = row(NEW, NOW)

    assert cells[:5] == ("team", "box", Styled("Pending", "yellow"), None, None)
    assert cells[7:9] == ("2m30s", "NoEligibleNode")
    assert blank == ("box", None, None, None, None, None, "2m30s", None, "0", *[None] * 6)


def test_list_command_shows_a_memory_limit_in_a_readable_unit() -> None:
    assert row(NEW | {"spec": {"resources": {"memoryLimit": 2**32}}}, NOW)[11] == "4Gi"


@pytest.mark.parametrize(
    ("phase", "later", "text"),
    [
        ("Failed", ("Finished", "True", "Expired", "too late"), "Failed, Expired: too late"),
        ("Terminating", ("Ready", "False", "PodLost", "deleted"), "Terminating, PodLost: deleted"),
        ("Pending", ("Ready", "False", "Starting", "waits"), "Pending, NoEligibleNode: all are full"),
    ],
)
def test_list_and_wait_commands_show_the_reason_that_a_sandbox_is_in_its_phase(phase, later, text) -> None:
    sandbox = a_sandbox(phase, ("Placed", "False", "NoEligibleNode", "all are full"), later)

    assert state_text(sandbox) == text
    assert f", {row(sandbox, NOW)[7]}: " in text


@pytest.mark.parametrize(
    ("cpu", "memory", "shown"),
    [("1500m", "500000Ki", ("1.5", "488.28Mi")), ("2", "1Gi", ("2", "1Gi")), ("many", "much", ("many", "much"))],
)
def test_list_command_shows_cpu_in_cores_and_memory_in_a_readable_unit(cpu, memory, shown) -> None:
    sandbox = a_sandbox("Running")
    sandbox["status"]["resources"] = {"cpu": cpu, "memory": memory}

    assert row(sandbox, NOW)[4:6] == shown


def test_list_filters_sandboxes_by_phase_and_node() -> None:
    READY["status"]["nodeName"] = "node-1"

    assert is_asked_for(READY, None, None)
    assert is_asked_for(READY, [Phase.RUNNING, Phase.FAILED], ["node-1"])
    assert not is_asked_for(READY, [Phase.FAILED], None)
    assert not is_asked_for(READY, None, ["node-2"])
    assert is_asked_for(NEW, [Phase.PENDING], None)  # A Sandbox without a status counts as Pending.


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (-3, "0s"),
        (119, "119s"),
        (120, "2m"),
        (150, "2m30s"),
        (3_599, "59m"),
        (3_600, "1h"),
        (12_000, "3h20m"),
        (90_000, "1d1h"),
        (864_000, "10d"),
        (900_000, "10d"),
    ],
)
def test_durations_are_formatted_like_kubectl_ages(seconds: float, text: str) -> None:
    assert duration_text(seconds) == text


def test_cli_shows_no_age_for_a_missing_timestamp() -> None:
    assert age(None, NOW) is None
