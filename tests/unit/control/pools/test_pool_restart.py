"""Tests how soon a pool serves again after its `restartedAt` has changed, and what it says meanwhile."""

import asyncio

import pytest

from sandberth.control.settings import Settings
from sandberth.kube.api.paths import pool_path
from tests.support.virtualcluster import a_spec, slower_polls, virtual_cluster
from tests.support.virtualtime import in_virtual_time

SPEC = a_spec(memory="4Gi")
SIZE = 8
START_SECONDS = 30


@pytest.fixture(autouse=True)
def _slower_polls():
    with slower_polls():
        yield


async def fill_pool(cluster, memory):
    cluster.add_node("a", memory=memory)
    cluster.add_node("b", memory=memory)
    cluster.add_pool("team", SPEC, ready=SIZE)
    await asyncio.sleep(10)
    assert ready_in_status(cluster) == SIZE
    cluster.api.start_seconds = START_SECONDS


def ready_in_status(cluster):
    return cluster.api.objects[pool_path("team", "pool")]["status"]["ready"]


@pytest.mark.parametrize("shortage", [None, "capacity", "quota"])
@in_virtual_time
async def test_restarted_pool_says_that_it_is_empty_and_refills_in_one_start_time(shortage):
    async with virtual_cluster() as cluster:
        await fill_pool(cluster, memory="16Gi" if shortage == "capacity" else "64Gi")
        if shortage == "quota":
            cluster.api.quotas["team"] = SIZE
        cluster.api.grace_seconds = 2

        cluster.renew_pool("team")
        await asyncio.sleep(3)
        assert ready_in_status(cluster) == 0
        await asyncio.sleep(START_SECONDS + 10)
        for number in range(SIZE):
            cluster.submit("team", f"box-{number}", SPEC)
        await asyncio.sleep(3)

        assert len(cluster.running()) == SIZE


@in_virtual_time
async def test_second_restart_does_not_wait_for_the_pods_of_the_first_to_get_ready():
    async with virtual_cluster() as cluster:
        await fill_pool(cluster, memory="64Gi")
        cluster.renew_pool("team")
        await asyncio.sleep(5)

        cluster.renew_pool("team")
        await asyncio.sleep(START_SECONDS + 5)

        assert cluster.pool_condition("team")["reason"] == "Full"


@in_virtual_time
async def test_restarted_pool_on_full_nodes_asks_for_no_further_node():
    async with virtual_cluster(settings=Settings(scheduler_after_seconds=0)) as cluster:
        await fill_pool(cluster, memory="16Gi")
        cluster.api.grace_seconds = 10
        seen = []
        cluster.api.pod_watchers.append(seen.append)

        cluster.renew_pool("team")
        await asyncio.sleep(START_SECONDS + 20)

        assert all(pod.bound for pod in seen)
        assert cluster.pool_condition("team")["reason"] == "Full"
