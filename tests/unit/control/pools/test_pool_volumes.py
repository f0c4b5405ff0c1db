"""Tests that a pool takes the ordinary wait for an ephemeral volume neither for a failure nor for a full quota."""

import pytest

from sandberth.control.pools.conflicts import Conflicts
from sandberth.kube.api.paths import claim_path
from tests.unit.control.pool_harness import PoolHarness, with_pod_spec
from tests.unit.control.scheduler_path import mark_unschedulable

VOLUMES = [{"name": "work", "ephemeral": {"volumeClaimTemplate": {"spec": {}}}}]
NO_CLAIM_YET = 'waiting for ephemeral volume controller to create the persistentvolumeclaim "{}-work".'


@pytest.mark.parametrize(("seconds", "reason"), [(2, "Filling"), (599, "Filling"), (601, "PodsFailing")])
async def test_pool_whose_pod_waits_for_its_volume_is_filling_until_the_start_deadline(seconds, reason):
    harness = PoolHarness()
    harness.apply_pool(with_pod_spec(volumes=VOLUMES))
    await harness.reconcile_pool()
    (name,) = harness.created()
    mark_unschedulable(harness, NO_CLAIM_YET.format(name), name=name)
    await harness.reconcile_pool()

    await harness.reconcile_pool(after_seconds=seconds)

    assert harness.ready_condition()["reason"] == reason
    assert NO_CLAIM_YET.format(name) in harness.ready_condition()["message"]


async def test_pool_names_the_volume_that_a_replacement_waits_for():
    harness = PoolHarness()
    await harness.add_ready_pod()
    harness.apply_pool(with_pod_spec(volumes=VOLUMES))
    await harness.reconcile_pool(after_seconds=2)
    _, name = harness.created()
    mark_unschedulable(harness, NO_CLAIM_YET.format(name), name=name)

    await harness.reconcile_pool(after_seconds=2)

    assert harness.ready_condition()["reason"] == "Replacing"
    assert NO_CLAIM_YET.format(name) in harness.ready_condition()["message"]


@pytest.mark.parametrize("has_claim", [False, True])
async def test_warm_pod_gives_way_to_a_pod_only_while_its_claim_is_missing(has_claim):
    harness = PoolHarness()
    conflicts = Conflicts(harness.state)
    pod = await harness.add_ready_pod()
    harness.apply_pool(with_pod_spec(volumes=VOLUMES))
    harness.add_unschedulable_pod(NO_CLAIM_YET.format("other"), volumes=VOLUMES)
    if has_claim:
        harness.api.objects[claim_path("team", "other-work")] = {"spec": {}}
    harness.now_s += 3

    assert await conflicts.choose_victims() == ([] if has_claim else [pod.uid])
