"""Tests suspend and resume with restarts, stale caches and two leaders."""

import copy
from datetime import UTC, datetime

import pytest

from sandberth.doctor.waiting import _waits_seconds
from sandberth.kube.api.errors import ApiError
from tests.unit.fake_api import LOST_ANSWER, Bench

UID = "uid-box"
PAST = "2020-01-01T00:00:00Z"
TOO_LARGE = {"cpu": "1", "memory": "500Ti"}


@pytest.fixture
async def bench():
    bench = Bench()
    await bench.step(bench.apply(recovery="Never"))
    bench.pod_becomes(phase="Running", startTime=PAST)
    await bench.step(UID)
    bench.api.calls.clear()
    return bench


def reasons(bench):
    return [each["reason"] for each in bench.status()["conditions"]]


def another_leader(bench):
    """Return an operator on the same API server that has seen the Sandbox and no Pod."""
    other = Bench()
    other.api = other.state.api = bench.api
    other.state.streams.observe_sandbox(copy.deepcopy(bench.sandbox()))
    return other


async def change(bench, **spec):
    bench.edit(**spec)
    await bench.step(UID, 2)


async def test_each_suspension_stores_the_status_before_the_delete_and_resumes_without_backoff(bench):
    for _ in range(4):
        await change(bench, suspended=True)
        bench.pod_goes()
        await change(bench, suspended=False)

    assert bench.api.verbs() == ["status", "delete", "create", "status"] * 4


@pytest.mark.parametrize("phase", ["Running", "Succeeded", "Failed"])
async def test_new_leader_resumes_only_after_the_old_pod_is_gone_and_ignores_its_exit(bench, phase):
    await change(bench, suspended=True)
    bench.edit(suspended=False)
    bench.pod_becomes(phase=phase)
    other = another_leader(bench)

    await other.step(UID, 3)
    assert bench.api.verbs() == ["status", "delete", "delete"]
    other.pod_goes()
    await other.step(UID)

    assert (bench.status()["phase"], bench.status()["placement"]["attempt"]) == ("Starting", 2)


@pytest.mark.parametrize("phase", ["Running", "Succeeded"])
@pytest.mark.parametrize("edit", [{}, {"resources": TOO_LARGE}], ids=["placed", "waiting"])
async def test_stale_pod_from_before_a_resume_does_not_change_the_status(bench, phase, edit):
    await change(bench, suspended=True)
    bench.pod()["metadata"]["deletionTimestamp"] = PAST
    bench.pod_becomes(phase=phase)
    old = copy.deepcopy(bench.pod())
    bench.pod_goes()
    await change(bench, suspended=False, **edit)
    other, status = another_leader(bench), bench.status()

    other.show(old)
    await other.step(UID, 3)

    assert bench.status() == status


async def test_leader_that_missed_the_resume_does_not_delete_the_new_pod(bench):
    await change(bench, suspended=True)
    other = another_leader(bench)
    bench.pod_goes()
    await change(bench, suspended=False)

    other.show(bench.pod())
    await other.step(UID, 2)

    assert (bench.api.verbs().count("delete"), bench.status()["phase"]) == (1, "Starting")


async def test_suspending_after_the_program_has_exited_keeps_its_result(bench):
    bench.pod_becomes(phase="Succeeded")

    await change(bench, suspended=True)

    assert (bench.api.verbs(), bench.status()["phase"]) == (["status"], "Succeeded")


async def test_a_suspended_sandbox_expires(bench):
    await change(bench, suspended=True)

    await change(bench, lifetime={"shutdownTime": PAST})

    assert (bench.status()["phase"], reasons(bench)[1]) == ("Succeeded", "Expired")


@pytest.mark.parametrize(("answer", "deletes"), [(None, 1), (LOST_ANSWER, 1), (ApiError(403, "Forbidden", "no"), 0)])
async def test_starting_sandbox_can_be_suspended_whatever_the_outcome_of_its_create(answer, deletes):
    bench = Bench()
    bench.api.refusals = [answer]
    await bench.reconciler.reconcile(bench.apply(recovery="Never"))

    await change(bench, suspended=True)
    assert (reasons(bench), bench.api.verbs().count("delete")) == (["Suspended"] * 2, deletes)
    if deletes:
        bench.pod_goes()
    await change(bench, suspended=False)

    assert bench.status()["phase"] == "Starting"


async def test_time_spent_suspended_does_not_count_as_waiting():
    bench, later = Bench(), datetime(2099, 1, 1, tzinfo=UTC)
    await bench.step(bench.apply(resources=TOO_LARGE))

    await change(bench, suspended=True)
    assert bench.reconciler.waits.without_node() == []
    assert _waits_seconds(bench.sandbox(), later) == 0
    bench.state.wall_s = lambda: later.timestamp() - 5
    await change(bench, suspended=False)

    assert reasons(bench) == ["NoEligibleNode", "Starting"]
    assert _waits_seconds(bench.sandbox(), later) == 5
