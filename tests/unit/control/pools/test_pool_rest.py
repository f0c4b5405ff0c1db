"""Tests that a pool puts no Pod where it would replace it at once, and leaves no reservation behind."""

import asyncio

import pytest

from sandberth.control.settings import Settings
from sandberth.core.resources import Resources
from tests.support.audit import assert_comes_to_rest
from tests.support.builders import GIB
from tests.support.virtualcluster import a_spec, slower_polls, virtual_cluster
from tests.support.virtualtime import in_virtual_time
from tests.unit.control.pool_harness import PoolHarness

AUTOSCALING = Settings(scheduler_after_seconds=5)
HEAVY = a_spec(limit="12Gi") | {"command": ["work"]}


@pytest.fixture(autouse=True)
def _slower_polls():
    with slower_polls():
        yield


async def teach(cluster, memory_share):
    cluster.shares["team"] = (0.1, memory_share)
    cluster.submit("team", "teacher", HEAVY)
    await asyncio.sleep(90)
    cluster.delete("team", "teacher")


@pytest.mark.parametrize(
    ("start", "nodes", "foreign_gibibytes", "ready", "expected_pods"),
    [
        ("OnClaim", "a", 6, 4, 1),  # A claim would exhaust the node, so it is allowed only for a single Pod.
        ("OnClaim", "ab", 6, 4, 2),
        ("OnClaim", "a", 4, 4, 4),  # A claim only crosses the ceiling.
        ("AtOnce", "a", 5, 1, 1),  # The Pod itself does.
    ],
)
@in_virtual_time
async def test_pool_of_a_heavy_kind_creates_only_pods_that_can_be_claimed(
    start, nodes, foreign_gibibytes, ready, expected_pods
):
    async with virtual_cluster() as cluster:
        for name in nodes:
            cluster.add_node(name)
        await teach(cluster, memory_share=0.9)
        cluster.background |= dict.fromkeys(nodes, Resources(0, foreign_gibibytes * GIB))
        await asyncio.sleep(30)

        cluster.add_pool("team", HEAVY, ready, start)
        await asyncio.sleep(200)
        cluster.submit("team", "box", HEAVY)
        created = cluster.api.pods_created
        await asyncio.sleep(1)

        assert created == 1 + expected_pods
        assert "warm start" in cluster.message_of("team", "box")


@in_virtual_time
async def test_server_that_crosses_the_ceiling_by_itself_stays_on_its_node():
    async with virtual_cluster() as cluster:
        cluster.add_node("a", memory="11Gi")
        cluster.add_node("b", memory="11Gi")
        await teach(cluster, memory_share=0.9)

        cluster.add_pool("team", HEAVY, ready=1)
        await asyncio.sleep(300)

        assert cluster.api.pods_created == 2


@pytest.mark.parametrize(
    ("percent", "other_cpu", "ready", "expected_requests"),
    [
        (200, "2500m", 8, [1000] * 5),  # A sixth would fit with the flag's ratio.
        (200, "0", 10, [1000] * 8),
        (100, "0", 3, [2000] * 3),
        (800, "0", 20, [250] * 20),  # Only sixteen would fit with the flag's ratio.
    ],
)
@pytest.mark.parametrize("has_quota", [False, True])
@in_virtual_time
async def test_unbound_pods_make_way_for_ones_with_the_ratio_of_a_new_node(
    percent, other_cpu, ready, expected_requests, has_quota
):
    async with virtual_cluster(settings=AUTOSCALING) as cluster:
        if has_quota:
            cluster.api.quotas["team"] = ready
        cluster.add_pool("team", a_spec("2"), ready)
        await asyncio.sleep(20)

        cluster.set_node_settings("a", overcommitPercent=percent)
        cluster.add_other_pod("a", cpu=other_cpu)
        cluster.add_node("a")
        await assert_comes_to_rest(cluster)

        assert [pod.requests.cpu_millicores for pod in cluster.pods_on("a") if pod.warm] == expected_requests
        assert cluster.api.pod_count("team") == ready


@in_virtual_time
async def test_unbound_pods_are_bound_to_a_node_whose_own_ratio_gives_the_same_request():
    async with virtual_cluster(settings=AUTOSCALING) as cluster:
        cluster.add_pool("team", a_spec("2"), ready=3)
        await asyncio.sleep(20)

        cluster.set_node_settings("a", overcommitPercent=400)
        cluster.add_node("a")
        await asyncio.sleep(20)

        assert len(cluster.pods_on("a")) == cluster.api.pods_created == 3


@pytest.mark.parametrize("is_lost", [False, True], ids=["late", "lost"])
@pytest.mark.parametrize("life_seconds", [0.5, 60])
@in_virtual_time
async def test_warm_pod_that_is_claimed_before_the_response_leaves_no_reservation(is_lost, life_seconds):
    async with virtual_cluster() as cluster:
        cluster.flaky_writes.delay_next("create_pod", seconds=5, is_lost=is_lost)
        cluster.add_node("a")
        cluster.add_pool("team", a_spec(), ready=1)
        await asyncio.sleep(3)

        cluster.submit("team", "box", a_spec())
        await asyncio.sleep(life_seconds)

        assert "warm start" in cluster.message_of("team", "box")
        cluster.delete("team", "box")
        await assert_comes_to_rest(cluster)


async def test_pool_goes_on_after_an_unexpected_exception_in_one_of_its_creates():
    harness = PoolHarness()
    await harness.add_ready_pod()
    harness.apply_pool(ready=3)
    harness.api.refusals = [None, KeyError("a bug")]
    with pytest.raises(KeyError):
        await harness.reconcile_pool()

    await harness.reconcile_pool(1)

    assert len(harness.state.warm.pods) == 3


@in_virtual_time
async def test_pool_that_retries_at_a_full_quota_writes_no_status():
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.api.quotas["team"] = 1
        cluster.add_pool("team", a_spec("100m"), ready=3)
        await asyncio.sleep(60)
        written = []
        cluster.api.watchers.append(lambda path, *_: written.append(path))

        await asyncio.sleep(300)
        assert not [path for path in written if "/sandboxpools/" in path]

        cluster.api.quotas["team"] = 3
        await assert_comes_to_rest(cluster)
        assert cluster.api.pod_count("team") == 3
