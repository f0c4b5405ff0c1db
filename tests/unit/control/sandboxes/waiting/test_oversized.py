"""Tests the remark of Sandboxes that are too large for every node, while the nodes change."""

import asyncio

import pytest

from sandberth.kube.api.paths import pod_path
from sandberth.kube.names import EXCEEDS_ALL_NODES
from tests.support.virtualcluster import a_spec, virtual_cluster
from tests.support.virtualtime import in_virtual_time

BOXES = [f"box-{number}" for number in range(4)]


async def add_waiters(cluster):
    cluster.add_node("small", memory="16Gi")
    for name in BOXES:
        cluster.submit("team", name, a_spec(memory="20Gi"))
        await asyncio.sleep(1)


async def messages_after_a_renewal(cluster, names):
    await asyncio.sleep(60)
    for name in names:
        cluster.touch("team", name)
    await asyncio.sleep(60)
    return [cluster.message_of("team", name) for name in names]


@in_virtual_time
async def test_remark_stays_while_a_node_is_cordoned_and_uncordoned():
    async with virtual_cluster() as cluster:
        await add_waiters(cluster)

        for is_cordoned in (True, False):
            cluster.cordon("small", is_cordoned=is_cordoned)
            messages = await messages_after_a_renewal(cluster, BOXES)

            assert [message.count(EXCEEDS_ALL_NODES) for message in messages] == [1] * len(BOXES)


@in_virtual_time
async def test_remark_follows_a_large_node_even_behind_an_equal_sandbox():
    async with virtual_cluster() as cluster:
        await add_waiters(cluster)
        before = cluster.message_of("team", BOXES[-1])

        cluster.add_node("large", memory="32Gi")
        assert EXCEEDS_ALL_NODES not in "".join(await messages_after_a_renewal(cluster, BOXES))
        assert cluster.running() == {BOXES[0]}

        cluster.delete("team", BOXES[0])
        cluster.remove_node("large")
        assert await messages_after_a_renewal(cluster, BOXES[-1:]) == [before]


@pytest.mark.parametrize(("kind", "is_too_large"), [("DaemonSet", True), ("Node", True), ("ReplicaSet", False)])
@in_virtual_time
async def test_remark_counts_a_pod_of_any_namespace_only_if_it_never_leaves_its_node(kind, is_too_large):
    owner = {"kind": kind, "name": "agent", "uid": "agent", "controller": True}
    metadata = {"name": "agent", "namespace": "monitoring", "ownerReferences": [owner]}
    spec = {"nodeName": "a", "containers": [{"name": "main", "resources": {"requests": {"memory": "200Mi"}}}]}
    agent = {"metadata": metadata, "spec": spec, "status": {"phase": "Running"}}
    async with virtual_cluster() as cluster:
        cluster.add_node("a", memory="16Gi")
        cluster.api.store(pod_path("monitoring", "agent"), agent)
        await asyncio.sleep(1)

        cluster.submit("team", "box", a_spec(memory="16Gi"))
        await asyncio.sleep(1)

        message = cluster.message_of("team", "box")
        assert "1 InsufficientMemory" in message
        assert (EXCEEDS_ALL_NODES in message) == is_too_large
