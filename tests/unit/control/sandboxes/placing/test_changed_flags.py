"""Tests which unbound and warm Pods a changed flag replaces, and that their replacement harms nobody."""

import asyncio

import pytest

from sandberth.control.settings import Settings
from sandberth.kube import names
from tests.support.virtualcluster import a_spec, slower_polls, virtual_cluster
from tests.support.virtualtime import in_virtual_time

AUTOSCALING = Settings(scheduler_after_seconds=5)


@pytest.fixture(autouse=True)
def _slower_polls():
    with slower_polls():
        yield


def pod_uids(cluster):
    return {pod.uid for pod in cluster.api.pods.values()}


async def add_warm_unbound_and_running_pods(cluster):
    cluster.add_node("a")
    cluster.add_pool("pool", a_spec("1", limit="1Gi"), ready=2)
    cluster.add_pool("large-pool", a_spec("1", "32Gi", "64Gi"), ready=1)
    cluster.submit("team", "waiting", a_spec("1", "32Gi", "64Gi"))
    cluster.submit("team", "running", a_spec("1"))
    await asyncio.sleep(30)
    assert len(pod_uids(cluster)) == 5


@in_virtual_time
async def test_unbound_pod_keeps_the_request_of_the_flag_on_a_node_with_a_higher_ratio():
    async with virtual_cluster(settings=AUTOSCALING, best_of_k_max_overcommit=100) as cluster:
        cluster.submit("team", "box", a_spec("2"))
        await asyncio.sleep(20)
        for name, other_cpu in (("tight", "6500m"), ("roomy", "6")):
            assert cluster.running() == set()
            cluster.set_node_settings(name, overcommitPercent=200)
            cluster.add_other_pod(name, cpu=other_cpu)
            cluster.add_node(name, cpu="8")
            await asyncio.sleep(20)

        assert cluster.running() == {"box"}
        assert cluster.api.pods_created == 1


@pytest.mark.parametrize(
    ("flags", "replaced"),
    [
        ({"best_of_k_max_overcommit": 200}, 4),
        ({"best_of_k_memory_ceiling": 0}, 2),
        ({"best_of_k_max_overcommit": 399}, 0),  # The request is rounded to the same value.
        ({"best_of_k_cpu_ceiling": 100}, 0),  # The unbound Pods avoid full nodes already.
        ({"best_of_k_alpha": 0}, 0),
    ],
)
@pytest.mark.parametrize("restarts", [False, True])
@in_virtual_time
async def test_flag_replaces_only_the_pods_that_it_makes_different(flags, replaced, restarts):
    async with virtual_cluster(settings=AUTOSCALING) as cluster:
        await add_warm_unbound_and_running_pods(cluster)
        before = pod_uids(cluster)

        cluster.set_flags(**flags)
        if restarts:
            await cluster.restart()
        await asyncio.sleep(30)

        assert len(pod_uids(cluster)) == 5
        assert len(before - pod_uids(cluster)) == replaced


@in_virtual_time
async def test_pods_of_a_release_that_recorded_no_flags_stay():
    async with virtual_cluster(settings=AUTOSCALING) as cluster:
        await add_warm_unbound_and_running_pods(cluster)
        before = pod_uids(cluster)
        for path in cluster.api.pods:
            annotations = cluster.api.objects[path]["metadata"]["annotations"]
            del annotations[names.OVERCOMMIT_ANNOTATION]
            annotations.pop(names.CEILINGS_ANNOTATION, None)

        await cluster.restart()
        cluster.set_flags(best_of_k_max_overcommit=200, best_of_k_memory_ceiling=0)
        await asyncio.sleep(30)

        assert pod_uids(cluster) == before


@pytest.mark.parametrize("seed", range(3))
@in_virtual_time
async def test_waiters_keep_their_order_while_their_pods_are_replaced(seed):
    async with virtual_cluster(seed, AUTOSCALING, best_of_k_max_overcommit=200) as cluster:
        cluster.add_node("a")
        for number in range(12):
            cluster.submit("team", f"box-{number}", a_spec("4"))
            await asyncio.sleep(2)
        cluster.set_flags(best_of_k_max_overcommit=100)
        await asyncio.sleep(10)
        cluster.submit("team", "without-pod", a_spec("4"))
        cluster.delete("team", "box-0")
        await asyncio.sleep(1)

        cluster.set_flags(best_of_k_max_overcommit=400)
        await asyncio.sleep(5)

        assert cluster.running() == {f"box-{number}" for number in range(1, 6)}


@in_virtual_time
async def test_light_pool_of_a_heavy_kind_stays_claimable_while_it_rolls():
    spec = a_spec("1", limit="8Gi")
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.shares["team"] = (0.01, 0.5)
        cluster.submit("team", "teacher", spec)
        await asyncio.sleep(90)
        cluster.delete("team", "teacher")
        cluster.shares.clear()
        cluster.add_pool("team", spec, ready=6)
        await asyncio.sleep(200)

        cluster.set_flags(best_of_k_max_overcommit=200)

        for _ in range(150):
            assert sum(pod.ready for pod in cluster.pods_on("a")) >= 5
            await asyncio.sleep(1)
        assert {pod.requests.cpu_millicores for pod in cluster.pods_on("a")} == {500}
