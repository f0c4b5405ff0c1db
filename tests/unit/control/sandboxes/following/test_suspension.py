"""Tests suspend and resume with restarts, stale caches and two leaders."""

import copy
from datetime import UTC, datetime

import pytest

from sandberth.cli.doctor.checks.waiting import _needs_node, _waits_seconds
from sandberth.kube.api.errors import ApiError
from tests.unit.fake_api import LOST_RESPONSE, Harness

UID = "uid-box"
PAST = "2020-01-01T00:00:00Z"
TOO_LARGE = {"cpu": "1", "memory": "500Ti"}


@pytest.fixture
async def harness():
    harness = Harness()
    await harness.step(harness.apply(recovery="Never"))
    harness.set_pod_status(phase="Running", startTime=PAST)
    await harness.step(UID)
    harness.api.calls.clear()
    return harness


def reasons(harness):
    return [each["reason"] for each in harness.status()["conditions"]]


def another_leader(harness):
    """Return a second operator on the same API server whose cache has the Sandbox but not its Pod."""
    other = Harness()
    other.api = harness.api
    other.state.api = harness.api
    other.state.stores.observe_sandbox(copy.deepcopy(harness.sandbox()))
    return other


async def change(harness, **spec):
    harness.edit(**spec)
    await harness.step(UID, 2)


async def test_sandbox_can_be_suspended_and_resumed_repeatedly_without_backoff_or_extra_api_writes(harness):
    for _ in range(4):
        await change(harness, suspended=True)
        harness.remove_pod()
        await change(harness, suspended=False)

    assert harness.api.verbs() == ["status", "delete", "create", "status"] * 4


@pytest.mark.parametrize("phase", ["Running", "Succeeded", "Failed"])
async def test_new_leader_resumes_a_sandbox_only_after_its_old_pod_is_gone(harness, phase):
    await change(harness, suspended=True)
    harness.edit(suspended=False)
    harness.set_pod_status(phase=phase)
    other = another_leader(harness)

    await other.step(UID, 3)
    assert harness.api.verbs() == ["status", "delete", "delete"]
    other.remove_pod()
    await other.step(UID)

    assert (harness.status()["phase"], harness.status()["placement"]["attempt"]) == ("Starting", 2)


@pytest.mark.parametrize("phase", ["Running", "Succeeded"])
@pytest.mark.parametrize("edit", [{}, {"resources": TOO_LARGE}], ids=["placed", "waiting"])
async def test_late_event_for_the_old_pod_of_a_resumed_sandbox_does_not_change_the_sandbox_status(harness, phase, edit):
    await change(harness, suspended=True)
    harness.pod()["metadata"]["deletionTimestamp"] = PAST
    harness.set_pod_status(phase=phase)
    old = copy.deepcopy(harness.pod())
    harness.remove_pod()
    await change(harness, suspended=False, **edit)
    other = another_leader(harness)
    status = harness.status()

    other.deliver_pod_event(old)
    await other.step(UID, 3)

    assert harness.status() == status


async def test_leader_that_still_sees_a_resumed_sandbox_as_suspended_does_not_delete_its_new_pod(harness):
    await change(harness, suspended=True)
    other = another_leader(harness)
    harness.remove_pod()
    await change(harness, suspended=False)

    other.deliver_pod_event(harness.pod())
    await other.step(UID, 2)

    assert (harness.api.verbs().count("delete"), harness.status()["phase"]) == (1, "Starting")


async def test_suspending_a_sandbox_after_its_program_has_exited_keeps_the_result(harness):
    harness.set_pod_status(phase="Succeeded")

    await change(harness, suspended=True)

    assert (harness.api.verbs(), harness.status()["phase"]) == (["status"], "Succeeded")


async def test_suspended_sandbox_still_expires_at_its_shutdown_time(harness):
    await change(harness, suspended=True)

    await change(harness, lifetime={"shutdownTime": PAST})

    assert (harness.status()["phase"], reasons(harness)) == ("Failed", ["Expired", "Finished", "Suspended", "Expired"])
    assert harness.status()["conditions"][2]["message"] == "it ended without a node; its last state was Suspended"


@pytest.mark.parametrize(("answer", "deletes"), [(None, 1), (LOST_RESPONSE, 1), (ApiError(403, "Forbidden", "no"), 0)])
async def test_starting_sandbox_can_be_suspended_whether_its_pod_create_succeeded_failed_or_got_no_response(
    answer, deletes
):
    harness = Harness()
    harness.api.refusals = [answer]
    await harness.reconciler.reconcile(harness.apply(recovery="Never"))

    await change(harness, suspended=True)
    assert (reasons(harness), harness.api.verbs().count("delete")) == (["Suspended"] * 2, deletes)
    if deletes:
        harness.remove_pod()
    await change(harness, suspended=False)

    assert harness.status()["phase"] == "Starting"


async def test_time_that_a_sandbox_spends_suspended_does_not_count_as_waiting_time():
    harness = Harness()
    later = datetime(2099, 1, 1, tzinfo=UTC)
    await harness.step(harness.apply(resources=TOO_LARGE))

    await change(harness, suspended=True)
    assert harness.reconciler.demands.demands_without_node() == []
    assert not _needs_node(harness.sandbox())
    harness.state.wall_s = lambda: later.timestamp() - 5
    await change(harness, suspended=False)

    assert reasons(harness) == ["NoEligibleNode", "Starting"]
    assert _waits_seconds(harness.sandbox(), later) == 5
