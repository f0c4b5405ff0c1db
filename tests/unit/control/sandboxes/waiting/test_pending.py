"""Tests when a Sandbox that waits for quota or a node is tried again, and that it does not block others."""

from unittest.mock import AsyncMock

import pytest

from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import claim_path, volume_path
from tests.support.builders import a_fleet, a_node, an_allocatable
from tests.unit.fake_api import Harness

OVER_QUOTA = ApiError(403, "Forbidden", "exceeded quota: q")
ELSEWHERE = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "disk", "operator": "In", "values": ["here"]}]}]}


@pytest.fixture
async def harness() -> Harness:
    return Harness()


async def test_placing_a_sandbox_that_waited_for_quota_retries_the_next_waiting_sandbox_in_its_namespace(
    harness: Harness,
) -> None:
    first = harness.apply("first")
    second = harness.apply("second")
    harness.api.refusals = [OVER_QUOTA]
    await harness.step(first)
    await harness.step(second)

    harness.reconciler.waits.for_quota.retry_after_recount("team")
    await harness.reconciler.reconcile(first)
    assert harness.api.verbs().count("create") == 1, "Kubernetes still recounts the quota"
    harness.now_s += 0.25
    await harness.step(second)
    assert harness.api.verbs().count("create") == 1, "another is ahead of it"
    await harness.step(first)
    await harness.step(second)

    assert harness.status("first")["nodeName"]
    assert harness.status("second")["nodeName"]
    assert not harness.reconciler.waits.for_quota


async def test_deleting_the_first_sandbox_that_waits_for_quota_triggers_a_retry_of_the_next_one(
    harness: Harness,
) -> None:
    first = harness.apply("first")
    second = harness.apply("second")
    harness.api.refusals = [OVER_QUOTA]
    await harness.step(first)
    await harness.step(second)

    harness.reconciler.waits.for_quota.retry_after_recount("team")
    harness.delete("first")
    await harness.step(first)
    await harness.step(second)

    assert harness.status("second")["nodeName"]
    assert not harness.reconciler.waits.for_quota


async def test_sandbox_is_retried_later_if_no_node_can_mount_its_volume(harness: Harness) -> None:
    claim = {"spec": {"volumeName": "disk"}}
    volume = {"spec": {"nodeAffinity": {"required": ELSEWHERE}}}
    harness.api.objects |= {claim_path("team", "data"): claim, volume_path("disk"): volume}
    mounted = {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}
    template = {"containers": [{"name": "main", "image": "busybox"}], "volumes": [mounted]}
    uid = harness.apply(image=None, podTemplate={"spec": template})

    await harness.step(uid)

    assert "VolumeElsewhere" in harness.status()["placement"]["rejected"]
    assert uid in harness.reconciler.queue._timers


@pytest.mark.parametrize("obstacle", ["unreadable", "paused", "failing"])
async def test_pending_sandbox_that_is_unreadable_or_in_backoff_does_not_block_the_next_pending_sandbox(obstacle):
    harness = Harness()
    too_large = {"cpu": "1", "memory": "500Ti"}
    first = harness.apply("first", resources=too_large)
    second = harness.apply("second", resources=too_large)
    await harness.step(first)
    await harness.step(second)
    tried = []
    harness.reconciler.waits.for_node._enqueue = tried.append
    if obstacle == "unreadable":
        harness.put_sandbox(harness.sandbox("first") | {"spec": {}})
    elif obstacle == "paused":
        harness.reconciler.notes[first].backoff._replace_at_s = harness.now_s + 60
    else:
        harness.state.stores.mark_sandboxes_unverified()
        harness.api.get = AsyncMock(side_effect=ApiError(500, "InternalError", "broken"))

    await harness.step(first, 2)

    assert tried == [second]


@pytest.mark.parametrize("listed", [{}, {"example.com/gpu": 0}])
async def test_sandbox_is_handed_to_kube_scheduler_if_no_node_has_its_extended_resource(listed):
    harness = Harness(a_fleet(a_node(allocatable=an_allocatable(extended=listed))))
    uid = harness.apply(resources={"cpu": "1", "memory": "1Gi", "extended": {"example.com/gpu": 1}})
    await harness.step(uid)

    assert "nodeName" not in harness.pod()["spec"]
    assert harness.pod()["spec"]["nodeSelector"] == {"kubernetes.io/os": "linux"}
    assert harness.status()["resources"] == {"cpu": "1", "memory": "1Gi"}
    assert "no node lists example.com/gpu" in harness.status()["conditions"][0]["message"]

    harness.pod()["metadata"]["deletionTimestamp"] = "2039-01-01T00:00:00Z"
    harness.set_pod_status()
    await harness.step(uid)

    assert (harness.status()["phase"], harness.status()["conditions"][0]["reason"]) == ("Pending", "PodLost")
