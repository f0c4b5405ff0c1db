"""Tests when a Sandbox beside a pool records its cold start, which keeps another leader from claiming for it."""

import asyncio

import pytest

from sandberth.control.settings import Settings
from sandberth.core.resources import Resources
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import pool_path, sandbox_path
from tests.support.builders import GIB
from tests.support.virtualcluster import a_spec, virtual_cluster
from tests.support.virtualtime import in_virtual_time

HALF_A_NODE = a_spec(memory="8Gi")


def cold_attempt(cluster, name):
    status = cluster.api.objects[sandbox_path("team", name)].get("status", {})
    return status.get("placement", {}).get("coldAttempt")


async def add_empty_pool(cluster):
    cluster.add_node("a")
    cluster.add_pool("team", HALF_A_NODE, ready=0)
    await asyncio.sleep(1)


@pytest.mark.parametrize(("spec", "expected"), [(HALF_A_NODE, 1), (a_spec(), None)])
@in_virtual_time
async def test_cold_start_is_recorded_before_the_create_only_if_the_pool_matches(spec, expected):
    async with virtual_cluster() as cluster:
        await add_empty_pool(cluster)
        recorded = []
        cluster.api.pod_watchers.append(lambda pod: recorded.append(cold_attempt(cluster, pod.name)))

        cluster.submit("team", "box", spec)
        await asyncio.sleep(1)

        assert recorded[0] == expected


@in_virtual_time
async def test_those_of_a_burst_that_must_wait_record_no_cold_start_and_count_as_no_miss():
    async with virtual_cluster() as cluster:
        await add_empty_pool(cluster)
        names = {f"box-{number}" for number in range(10)}

        for name in names:
            cluster.submit("team", name, HALF_A_NODE)
        await asyncio.sleep(5)

        assert [cold_attempt(cluster, name) for name in names - cluster.running()] == [None] * 8
        registry = cluster.leader.state.metrics.registry
        assert registry.get_sample_value("sandberth_pool_misses_total", {"reason": "NoReadyPod"}) == 2


def misses(cluster):
    return cluster.api.objects[pool_path("team", "pool")]["status"]["misses"]


@pytest.mark.parametrize("spec", [HALF_A_NODE, a_spec()], ids=["pool is empty", "pool differs"])
@in_virtual_time
async def test_sandbox_that_waits_for_quota_through_takeovers_counts_as_one_miss(spec):
    async with virtual_cluster() as cluster:
        await add_empty_pool(cluster)
        cluster.api.quotas["team"] = 0
        cluster.submit("team", "first", spec)
        await asyncio.sleep(5)
        cluster.submit("team", "behind", spec)

        for _ in range(2):
            await asyncio.sleep(15)
            await cluster.restart()
        del cluster.api.quotas["team"]
        await asyncio.sleep(30)

        assert cluster.running() == {"first", "behind"}
        assert misses(cluster) == 2


@in_virtual_time
async def test_pod_without_a_node_counts_as_one_miss_also_after_it_is_bound():
    async with virtual_cluster(settings=Settings(scheduler_after_seconds=0)) as cluster:
        await add_empty_pool(cluster)
        cluster.submit("team", "box", a_spec(memory="100Gi"))
        await asyncio.sleep(5)
        assert misses(cluster) == 1

        cluster.add_node("large", memory="200Gi")
        await asyncio.sleep(5)

        assert cluster.running() == {"box"}
        assert misses(cluster) == 1


@pytest.mark.parametrize("error", [ApiError(409, "Conflict", "it has changed"), ApiError(504, "Timeout", "no answer")])
@in_virtual_time
async def test_no_pod_is_created_and_no_room_held_while_the_record_fails(error):
    async def fail(*_):
        raise error

    async with virtual_cluster() as cluster:
        await add_empty_pool(cluster)
        cluster.api.put_sandbox_status = fail

        cluster.submit("team", "box", HALF_A_NODE)
        await asyncio.sleep(5)

        assert not cluster.api.pods
        assert not cluster.leader.state.fleet.by_name("a").account.allocations
        del cluster.api.put_sandbox_status
        await asyncio.sleep(30)
        assert cluster.running() == {"box"}


@pytest.mark.parametrize("report_phase", [0, 0.03, 0.06])
@in_virtual_time
async def test_warm_pod_does_not_give_way_to_a_waiter_that_can_claim_it(report_phase):
    spec = a_spec(memory="9Gi", limit="32Gi")
    async with virtual_cluster() as cluster:
        await asyncio.sleep(report_phase)
        cluster.add_node("a")
        cluster.add_pool("team", spec, ready=1)
        await asyncio.sleep(5)
        cluster.background["a"] = Resources(0, 14 * GIB)
        await asyncio.sleep(20)
        cluster.submit("team", "box", spec)
        await asyncio.sleep(5)
        assert not cluster.running()

        cluster.background.clear()
        await asyncio.sleep(15)

        assert "warm start" in cluster.message_of("team", "box")


@in_virtual_time
async def test_miss_counts_if_the_record_is_stored_but_its_response_is_lost():
    async with virtual_cluster() as cluster:
        await add_empty_pool(cluster)
        put = cluster.api.put_sandbox_status

        async def lose_first_response(*arguments):
            cluster.api.put_sandbox_status = put
            await put(*arguments)
            raise ApiError(504, "Timeout", "no answer")

        cluster.api.put_sandbox_status = lose_first_response
        cluster.submit("team", "box", HALF_A_NODE)
        await asyncio.sleep(40)

        assert cluster.running() == {"box"}
        assert misses(cluster) == 1
