"""Tests shutdown time, start deadline and TTL, also with wrong clocks on nodes and API server."""

from datetime import UTC, datetime, timedelta

import pytest

from sandberth.cli.goals import Goal, verdict
from sandberth.client.errors import SandboxFailed
from sandberth.client.snapshot import Snapshot
from tests.unit.fake_api import Bench

AN_HOUR_AGO = (datetime.now(UTC) - timedelta(hours=1)).isoformat()


@pytest.mark.parametrize(("memory", "why"), [("500Ti", "InsufficientMemory"), ("1Gi", "Starting")])
async def test_sandbox_that_expires_before_it_runs_has_failed(memory, why):
    bench = Bench()
    end = datetime.now(UTC) + timedelta(days=1)
    uid = bench.apply(resources={"cpu": "1", "memory": memory}, lifetime={"shutdownTime": end.isoformat()})
    await bench.step(uid)

    bench.state.wall_s = lambda: end.timestamp() + 1
    await bench.step(uid)

    assert bench.status()["phase"] == "Failed"
    for stored_phase in ("Failed", "Succeeded"):  # An older operator stored Succeeded.
        bench.status()["phase"] = stored_phase
        assert not verdict(bench.sandbox(), Goal.FINISHED, existed=True).is_met
        with pytest.raises(SandboxFailed, match=f"before the program started.*{why}"):
            Snapshot(bench.sandbox()).has_come_to("ready")


async def finished(bench, ttl):
    uid = bench.apply(lifetime={"ttlSecondsAfterFinished": ttl})
    await bench.step(uid)
    ended = {"terminated": {"exitCode": 0, "startedAt": AN_HOUR_AGO, "finishedAt": AN_HOUR_AGO}}
    bench.pod_becomes(phase="Succeeded", containerStatuses=[{"name": "sandbox", "state": ended}])
    await bench.step(uid, 2)
    return uid


async def test_a_node_whose_clock_is_behind_does_not_shorten_the_ttl():
    bench = Bench()
    uid = await finished(bench, ttl=60)

    for seconds, is_deleted in ((59, False), (2, True)):
        bench.now_s += seconds
        await bench.step(uid)
        assert ("delete sandbox" in bench.api.verbs()) == is_deleted


async def test_operator_restarts_delay_a_long_ttl_by_a_day_at_most():
    bench = Bench()
    uid = await finished(bench, ttl=7 * 86_400)

    for days, is_deleted in ((7.9, False), (8.1, True)):
        bench.reconciler.memories.clear()
        bench.state.wall_s = (datetime.now(UTC) + timedelta(days=days)).timestamp
        await bench.step(uid)
        assert ("delete sandbox" in bench.api.verbs()) == is_deleted


async def test_a_new_leader_counts_the_start_deadline_from_its_first_observation():
    bench = Bench()
    uid = bench.apply()
    await bench.step(uid)
    bench.pod()["metadata"]["creationTimestamp"] = AN_HOUR_AGO
    bench.pod_becomes()
    bench.reconciler.memories.clear()

    for seconds, phase in ((0, "Starting"), (599, "Starting"), (2, "Failed")):
        bench.now_s += seconds
        await bench.step(uid)
        assert bench.status()["phase"] == phase
