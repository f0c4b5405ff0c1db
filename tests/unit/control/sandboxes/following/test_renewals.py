"""Tests `shutdownPolicy: Delete`, and that renewing the shutdown time changes nothing else."""

import pytest

from sandberth.kube.api.errors import ApiError
from tests.support.builders import a_fleet, a_node
from tests.unit.fake_api import Harness

TOO_LARGE = {"cpu": "1", "memory": "500Ti"}


def until(year):
    return {"shutdownTime": f"{year}-01-01T00:00:00Z", "shutdownPolicy": "Delete"}


@pytest.mark.parametrize(
    ("spec", "pod_phase"),
    [({}, "Running"), ({}, "Succeeded"), ({"resources": TOO_LARGE}, None), ({"suspended": True}, None)],
    ids=["Running", "Succeeded", "waiting", "suspended"],
)
async def test_sandbox_with_shutdown_policy_delete_is_deleted_once_at_its_shutdown_time_in_any_phase(spec, pod_phase):
    harness = Harness()
    uid = harness.apply(lifetime=until(2098), **spec)
    await harness.step(uid)
    if pod_phase is not None:
        harness.set_pod_status(phase=pod_phase)
    await harness.step(uid, 2)
    assert uid in harness.reconciler.queue._timers
    harness.api.calls.clear()

    harness.state.wall_s = lambda: 5e9
    await harness.step(uid, 3)

    assert harness.api.verbs() == ["delete sandbox"]


async def test_stale_cache_does_not_make_the_operator_delete_a_sandbox_whose_shutdown_time_was_extended():
    harness = Harness()
    uid = harness.apply(lifetime=until(2098))
    await harness.step(uid)
    stale = int(harness.sandbox()["metadata"]["resourceVersion"])
    harness.edit(lifetime=until(2200), is_seen=False)
    harness.api.calls.clear()

    harness.state.wall_s = lambda: 5e9
    await harness.step(uid, 3)

    assert harness.api.verbs() == ["delete sandbox", "status"]
    assert harness.api.calls[0][1]["resourceVersion"] == stale
    assert harness.status()["phase"] == "Starting"


@pytest.mark.parametrize(("change", "verb"), [({"lifetime": until(2099)}, "status"), ({"image": "new"}, "delete")])
async def test_new_leader_replaces_the_pod_of_an_edited_sandbox_unless_only_the_shutdown_time_changed(change, verb):
    harness = Harness()
    uid = harness.apply(lifetime=until(2098))
    await harness.reconciler.reconcile(uid)
    harness.reconciler.notes.clear()

    harness.edit(**change)
    await harness.step(uid)

    assert harness.api.verbs() == ["create", verb]


@pytest.mark.parametrize(("change", "creates"), [({"lifetime": until(2099)}, 1), ({"image": "new"}, 2)])
async def test_image_edit_retries_a_rejected_pod_create_at_once_but_a_shutdown_time_edit_does_not(change, creates):
    harness = Harness()
    harness.api.refusals = [ApiError(403, "Forbidden", "exceeded quota: q")]
    uid = harness.apply()
    await harness.step(uid)

    harness.edit(**change)
    await harness.step(uid)

    assert harness.api.verbs().count("create") == creates
    assert harness.status()["conditions"][0]["observedGeneration"] == 2


@pytest.mark.parametrize("cpu", ["1", "2"], ids=["same size", "other size"])
async def test_pending_sandbox_keeps_its_position_in_the_queue_when_its_shutdown_time_is_extended(cpu):
    node = a_node()
    harness = Harness(a_fleet(node))
    whole = {"cpu": "1", "memory": str(node.allocatable.memory_bytes)}
    await harness.step(harness.apply(resources=whole))
    first = harness.apply("first", resources=whole)
    second = harness.apply("second", resources=whole | {"cpu": cpu})
    await harness.step(first)
    await harness.step(second)
    for _ in range(2):
        harness.edit("first", lifetime=until(2098))
        harness.edit("first", lifetime=until(2099), is_seen=False)
        await harness.step(first)

    harness.remove_pod()
    harness.reconciler.waits.retry_without_node()
    harness.edit("second", lifetime=until(2099))
    await harness.step(second)
    harness.reconciler.waits.for_node.run_round()
    harness.reconciler.waits.retry_without_node()
    await harness.step(first)

    assert harness.status("first")["phase"] == "Starting"
    assert (harness.status("second")["phase"], harness.status("second")["observedGeneration"]) == ("Pending", 2)
