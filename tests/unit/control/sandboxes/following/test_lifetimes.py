"""Tests shutdown time, start deadline and TTL, also with wrong clocks on nodes and API server."""

from datetime import UTC, datetime, timedelta

import pytest

from sandberth.cli.sandboxes.goals import Goal, verdict
from sandberth.client.errors import SandboxFailed
from sandberth.client.milestones import Snapshot
from tests.unit.fake_api import Harness

AN_HOUR_AGO = (datetime.now(UTC) - timedelta(hours=1)).isoformat()


@pytest.mark.parametrize(("memory", "why"), [("500Ti", "InsufficientMemory"), ("1Gi", "Starting")])
async def test_sandbox_that_reaches_its_shutdown_time_before_it_runs_has_failed(memory, why):
    harness = Harness()
    end = datetime.now(UTC) + timedelta(days=1)
    uid = harness.apply(resources={"cpu": "1", "memory": memory}, lifetime={"shutdownTime": end.isoformat()})
    await harness.step(uid)

    harness.state.wall_s = lambda: end.timestamp() + 1
    await harness.step(uid)

    assert harness.status()["phase"] == "Failed"
    # Earlier releases stored the phase Succeeded for a Sandbox that reached its shutdown time before it ran.
    for stored_phase in ("Failed", "Succeeded"):
        harness.status()["phase"] = stored_phase
        assert not verdict(harness.sandbox(), Goal.FINISHED, existed=True).is_met
        with pytest.raises(SandboxFailed, match=f"before the program started.*{why}"):
            Snapshot(harness.sandbox()).has_reached("ready")


async def finished(harness, ttl):
    uid = harness.apply(lifetime={"ttlSecondsAfterFinished": ttl})
    await harness.step(uid)
    ended = {"terminated": {"exitCode": 0, "startedAt": AN_HOUR_AGO, "finishedAt": AN_HOUR_AGO}}
    harness.set_pod_status(phase="Succeeded", containerStatuses=[{"name": "sandbox", "state": ended}])
    await harness.step(uid, 2)
    return uid


async def test_sandbox_ttl_is_not_shortened_by_a_node_whose_clock_is_behind():
    harness = Harness()
    uid = await finished(harness, ttl=60)

    for seconds, is_deleted in ((59, False), (2, True)):
        harness.now_s += seconds
        await harness.step(uid)
        assert ("delete sandbox" in harness.api.verbs()) == is_deleted


async def test_ttl_does_not_delete_a_sandbox_whose_ttl_was_extended_meanwhile():
    harness = Harness()
    uid = harness.apply(lifetime={"ttlSecondsAfterFinished": 0})
    status = {"phase": "Succeeded", "finishedAt": "2020-01-01T00:00:00Z", "nodeName": "node-a"}
    harness.put_sandbox(harness.sandbox() | {"status": status})
    stored = harness.sandbox()
    stored["spec"]["lifetime"] = {"ttlSecondsAfterFinished": 2**31 - 1}
    stored["metadata"]["resourceVersion"] = harness.api.next_version()

    await harness.step(uid, times=2)

    deletes = [body for verb, body in harness.api.calls if verb == "delete sandbox"]
    assert len(deletes) == 1, "the reread Sandbox has a longer TTL"
    assert deletes[0]["resourceVersion"] != int(stored["metadata"]["resourceVersion"])


async def test_operator_restart_delays_the_deletion_of_a_finished_sandbox_by_at_most_a_day():
    harness = Harness()
    uid = await finished(harness, ttl=7 * 86_400)

    for days, is_deleted in ((7.9, False), (8.1, True)):
        harness.reconciler.notes.clear()
        harness.state.wall_s = (datetime.now(UTC) + timedelta(days=days)).timestamp
        await harness.step(uid)
        assert ("delete sandbox" in harness.api.verbs()) == is_deleted


async def test_new_leader_counts_the_start_deadline_from_when_it_first_sees_the_sandbox():
    harness = Harness()
    uid = harness.apply()
    await harness.step(uid)
    harness.pod()["metadata"]["creationTimestamp"] = AN_HOUR_AGO
    harness.set_pod_status()
    harness.reconciler.notes.clear()

    for seconds, phase in ((0, "Starting"), (599, "Starting"), (2, "Failed")):
        harness.now_s += seconds
        await harness.step(uid)
        assert harness.status()["phase"] == phase


@pytest.mark.parametrize(("recovery", "reason"), [("Never", "Failed"), ("Recreate", "Expired")])
@pytest.mark.parametrize("loss", ["evicted", "gone", "gone under another leader"])
async def test_pod_loss_is_recorded_even_if_it_is_noticed_after_the_shutdown_time(loss, recovery, reason):
    harness = Harness()
    end = datetime.now(UTC) + timedelta(days=1)
    uid = harness.apply(recovery=recovery, lifetime={"shutdownTime": end.isoformat()})
    await harness.step(uid)
    running = {"name": "sandbox", "state": {"running": {"startedAt": AN_HOUR_AGO}}}
    harness.set_pod_status(phase="Running", startTime=AN_HOUR_AGO, containerStatuses=[running])
    await harness.step(uid)
    if loss == "evicted":
        harness.set_pod_status(phase="Failed", reason="Evicted", message="drained")
    else:
        harness.remove_pod()
    if loss == "gone under another leader":
        harness.reconciler.notes.clear()
        harness.reconciler._history.forget(uid)

    harness.state.wall_s = lambda: end.timestamp() + 1
    await harness.step(uid, times=2)

    finished = next(each for each in harness.status()["conditions"] if each["type"] == "Finished")
    assert (harness.status()["phase"], finished["reason"]) == ("Failed", reason)
    assert harness.api.verbs().count("create") == 1


@pytest.mark.parametrize(("policy", "action"), [("Retain", "ended"), ("Delete", "deleted")])
async def test_end_at_the_shutdown_time_is_logged_once(caplog, policy, action):
    caplog.set_level("INFO", "sandberth")
    harness = Harness()
    uid = harness.apply(lifetime={"shutdownTime": "2020-01-01T00:00:00Z", "shutdownPolicy": policy})

    await harness.step(uid, times=3)

    assert caplog.text.count(f"Sandbox team/box: {action} at its shutdown time, 2020-01-01") == 1
