"""Tests that warm Pods count at the memory ceiling while they load, and while their node's reports are incomplete."""

import asyncio

import pytest

from sandberth.core.resources import Resources
from tests.support.builders import GIB, MIB
from tests.support.virtualcluster import a_spec, now_s, slower_polls, virtual_cluster
from tests.support.virtualtime import in_virtual_time

SERVER = a_spec("1", "512Mi", "4Gi")
RESERVING = a_spec("1", "2Gi", "4Gi")


@pytest.fixture(autouse=True)
def _slower_polls():
    with slower_polls():
        yield


@pytest.mark.parametrize("seconds_after_a_report", [2, 7, 12, 17])
@in_virtual_time
async def test_pool_of_servers_that_load_late_stops_at_the_ceiling(seconds_after_a_report):
    running_since = {}

    def usage_of(pod):
        age_seconds = now_s() - running_since.setdefault(pod.uid, now_s())
        return Resources(100, 2 * GIB if age_seconds >= 50 else 100 * MIB)

    async with virtual_cluster() as cluster:
        cluster._usage_of = usage_of
        cluster.api.pod_watchers.append(lambda pod: pod.ready and usage_of(pod))
        cluster.add_node("a")
        cluster.submit("team", "teacher", SERVER)
        await asyncio.sleep(200 + seconds_after_a_report)

        cluster.add_pool("team", SERVER, ready=12)
        await asyncio.sleep(140)

        assert cluster.api.pods_created == 6


@in_virtual_time
async def test_warm_pods_keep_their_last_sample_and_give_way_once_the_measurement_has_expired():
    async with virtual_cluster() as cluster:
        cluster.shares["web"] = (0.1, 0.5)
        cluster.add_node("a")
        cluster.add_pool("web", SERVER, ready=5)
        await asyncio.sleep(130)
        cluster.reporters["a"].cancel()
        await asyncio.sleep(620)

        for number in range(5):
            cluster.submit("team", f"job-{number}", a_spec("1", "2Gi"))
        await asyncio.sleep(30)

        assert len(cluster.running()) == 5
        assert len(cluster.pods_on("a")) <= 8  # Each uses 2Gi.


async def fill_silent_node(cluster):
    cluster.add_node("a")
    cluster.reporters["a"].cancel()
    cluster.add_pool("team", RESERVING, ready=8)
    await asyncio.sleep(200)


@in_virtual_time
async def test_pool_says_that_it_stays_smaller_for_lack_of_usage_reports():
    async with virtual_cluster() as cluster:
        await fill_silent_node(cluster)

        assert len(cluster.pods_on("a")) == 6
        assert "on a node that reports no usage" in cluster.pool_condition("team")["message"]


@in_virtual_time
async def test_pool_leaves_a_silent_node_on_which_its_pods_cannot_be_claimed():
    async with virtual_cluster() as cluster:
        await fill_silent_node(cluster)
        cluster.edit_pool("team", ready=6)
        cluster.add_node("b")
        cluster.add_other_pod("a", memory="2Gi")
        await asyncio.sleep(300)

        cluster.submit("team", "box", RESERVING)
        await asyncio.sleep(5)

        assert "warm start" in cluster.message_of("team", "box")


@in_virtual_time
async def test_pool_at_the_ceiling_of_a_silent_node_still_rolls():
    async with virtual_cluster() as cluster:
        await fill_silent_node(cluster)

        cluster.edit_pool("team", template={"spec": RESERVING | {"image": "newer"}})
        await asyncio.sleep(600)

        assert [pod.images[0].rpartition("/")[2] for pod in cluster.pods_on("a")] == ["newer:latest"] * 6
