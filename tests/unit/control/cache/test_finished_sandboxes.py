"""Tests that a finished Sandbox costs little memory and time, and that nothing stored is lost by that."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from sandberth.kube.api.paths import sandbox_path
from tests.support.virtualcluster import a_spec, virtual_cluster
from tests.support.virtualtime import in_virtual_time
from tests.unit.fake_api import Harness

PROMPT = "x" * 100_000
PROGRAM = {"image": "busybox", "args": [PROMPT], "env": [{"name": "TASK", "value": PROMPT}]}
TEMPLATE = {"metadata": {"annotations": {"task": PROMPT}}, "spec": {"containers": [{"name": "agent", **PROGRAM}]}}


def store_sandbox(harness, spec, phase):
    uid = harness.apply(**spec, lifetime={"ttlSecondsAfterFinished": 60})
    body = harness.sandbox()
    body["metadata"] |= {"annotations": {"task": PROMPT}, "labels": {"team": "a"}}
    body["status"] = {"phase": phase, "observedGeneration": 1}
    harness.put_sandbox(body)
    return harness.state.stores.sandboxes.get(uid)


@pytest.mark.parametrize("spec", [PROGRAM, {"image": None, "podTemplate": TEMPLATE}], ids=["image", "template"])
@pytest.mark.parametrize("phase", ["Succeeded", "Failed"])
async def test_large_sandbox_is_small_in_the_cache_once_it_has_finished(spec, phase):
    cached = store_sandbox(Harness(), spec, phase)

    assert len(cached.content) < 1000
    assert cached.parse().spec.lifetime.ttl_seconds_after_finished == 60


async def test_status_write_of_a_finished_sandbox_carries_its_whole_metadata():
    harness = Harness()
    cached = store_sandbox(harness, PROGRAM, "Succeeded")
    harness.edit(lifetime={"ttlSecondsAfterFinished": 600})
    stored = dict(harness.sandbox()["metadata"])
    harness.api.put_sandbox_status = AsyncMock(wraps=harness.api.put_sandbox_status)

    await harness.step(cached.uid)

    metadata, _ = harness.api.put_sandbox_status.await_args.args
    assert metadata == stored
    assert harness.status()["observedGeneration"] == 2


@in_virtual_time
async def test_new_leader_writes_a_running_status_before_it_has_seen_to_all_finished_sandboxes():
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.submit("team", "box", a_spec())
        await asyncio.sleep(0.5)
        for number in range(200):
            body = {"metadata": {"name": f"old-{number}", "namespace": "team"}, "spec": a_spec()}
            cluster.api.store(sandbox_path("team", f"old-{number}"), body | {"status": {"phase": "Succeeded"}})
        cluster.touch("team", "box")
        written = []
        cluster.api.watchers.append(lambda path, *_: written.append(path))

        await cluster.restart()
        await asyncio.sleep(5)

        assert len(written) > 200
        assert written.index(sandbox_path("team", "box")) < 50
