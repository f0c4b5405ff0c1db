"""Tests that the cache keeps little of a finished Sandbox, and that nothing stored is lost by that."""

from unittest.mock import AsyncMock

import pytest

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
