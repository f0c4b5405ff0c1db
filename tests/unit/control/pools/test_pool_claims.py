"""Tests which warm Pods Sandboxes get while a pool is renewed, or while its Pods fail their readiness probes."""

import asyncio

import pytest

from sandberth.kube.api.paths import pod_path, sandbox_path
from tests.support.virtualcluster import a_spec, slower_polls, virtual_cluster
from tests.support.virtualtime import in_virtual_time

SPEC = a_spec("1")


@pytest.fixture(autouse=True)
def _slower_polls():
    with slower_polls():
        yield


def warm_names(cluster):
    return {pod.name for pod in cluster.api.pods.values() if pod.warm and pod.ready}


async def claim(cluster, name, spec=SPEC):
    cluster.submit("team", name, spec)
    await asyncio.sleep(0.5)
    return cluster.api.objects[sandbox_path("team", name)]["status"].get("podName")


async def renew_halfway(cluster):
    """Return the names of the old Pods, once two of the four have been replaced on a busier node."""
    cluster.add_node("a")
    cluster.add_pool("team", SPEC, ready=4)
    await asyncio.sleep(10)
    old = warm_names(cluster)
    cluster.set_node_settings("a", maxSandboxes=2)
    cluster.add_node("b")
    cluster.submit("ops", "load", a_spec("8"))
    await asyncio.sleep(5)
    cluster.api.start_seconds = 100
    cluster.renew_pool("team")
    await asyncio.sleep(210)
    assert len(warm_names(cluster) - old) == 2
    return old


@in_virtual_time
async def test_outdated_pod_is_claimed_only_once_no_node_has_a_current_one():
    async with virtual_cluster() as cluster:
        old = await renew_halfway(cluster)

        names = [await claim(cluster, f"box-{number}") for number in range(3)]

        assert [name in old for name in names] == [False, False, True]


@in_virtual_time
async def test_outdated_pod_is_claimed_if_the_current_ones_are_on_a_node_that_does_not_suit():
    async with virtual_cluster() as cluster:
        old = await renew_halfway(cluster)

        cluster.set_node_settings("b", maxSandboxes=1)

        assert await claim(cluster, "box") in old


@in_virtual_time
async def test_current_pod_of_another_pool_is_preferred_to_an_outdated_one():
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.add_pool("team", SPEC, ready=1)
        cluster.add_pool("team", SPEC, ready=1, name="second")
        await asyncio.sleep(10)
        cluster.api.start_seconds = 100

        cluster.renew_pool("team")

        assert (await claim(cluster, "box")).startswith("second-")


def set_ready(cluster, name, status):
    path = pod_path("team", name)
    if (pod := cluster.api.objects.get(path)) is not None:
        pod["status"]["conditions"] = [{"type": "Ready", "status": status}]
        cluster.api.store(path, pod)


@pytest.mark.parametrize(("seconds", "is_replaced"), [(3, False), (50, False), (75, True)])
@in_virtual_time
async def test_pod_that_was_ready_is_replaced_only_if_it_stays_unready(seconds, is_replaced):
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.add_pool("team", SPEC | {"lifetime": {"startDeadlineSeconds": 2}}, ready=1)
        await asyncio.sleep(30)
        (name,) = warm_names(cluster)

        set_ready(cluster, name, "False")
        await asyncio.sleep(1)
        assert await claim(cluster, "box") != name
        await asyncio.sleep(seconds)
        set_ready(cluster, name, "True")

        assert (name not in warm_names(cluster)) == is_replaced
        failures = {message for reason, message in cluster.api.pool_conditions if reason == "PodsFailing"}
        expected = f"Pod {name}: it had been ready, and was then not ready for 60 s"
        assert failures == ({expected} if is_replaced else set())


@in_virtual_time
async def test_pod_that_was_never_ready_is_replaced_at_its_start_deadline():
    async with virtual_cluster() as cluster:
        cluster.api.start_seconds = 100
        cluster.add_node("a")

        cluster.add_pool("team", SPEC | {"lifetime": {"startDeadlineSeconds": 5}}, ready=1)
        await asyncio.sleep(20)

        assert cluster.pool_condition("team")["message"].endswith("not ready within lifetime.startDeadlineSeconds")
