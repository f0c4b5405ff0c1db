"""Tests that the room of a system Pod that has ended is kept for its successor."""

import asyncio

import pytest

from sandberth.kube.api.paths import pod_path
from tests.support.builders import GIB
from tests.support.virtualcluster import a_spec, virtual_cluster
from tests.support.virtualtime import in_virtual_time

DAEMON = {"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "logs", "uid": "logs", "controller": True}
UNSCHEDULABLE = {
    "type": "PodScheduled",
    "status": "False",
    "reason": "Unschedulable",
    "message": "0/1 nodes are available: 1 Insufficient memory.",
}


def add_pod(cluster, name, namespace="logs", owners=(DAEMON,), *, memory="8Gi", node="a"):
    metadata = {"name": name, "namespace": namespace, "ownerReferences": list(owners)}
    spec = {"containers": [{"name": "main", "resources": {"requests": {"memory": memory}}}]}
    status = {"phase": "Pending"}
    if node is None:
        status["conditions"] = [UNSCHEDULABLE]
    else:
        spec["nodeName"] = node
    cluster.api.store(pod_path(namespace, name), {"metadata": metadata, "spec": spec, "status": status})


def held_gib(cluster):
    return cluster.leader.state.fleet.by_name("a").account.held_memory / GIB


async def end_pod_while_a_sandbox_waits(cluster, age_seconds, namespace="logs", owners=(DAEMON,)):
    cluster.add_node("a", memory="16Gi")
    add_pod(cluster, "logs-first", namespace, owners)
    await asyncio.sleep(1)
    cluster.submit("team", "box", a_spec(memory="12Gi"))
    await asyncio.sleep(age_seconds - 1)
    cluster.api.remove(pod_path(namespace, "logs-first"))


@pytest.mark.parametrize(
    ("namespace", "owners", "age_seconds", "kept_seconds"),
    [
        ("logs", [DAEMON], 100, 60),
        ("logs", [DAEMON], 20, 20),
        ("logs", [DAEMON], 2, 0),
        ("sandberth-system", [], 100, 60),
        ("logs", [], 100, 0),
    ],
)
@in_virtual_time
async def test_room_is_kept_for_a_minute_but_no_longer_than_the_pod_existed(
    namespace, owners, age_seconds, kept_seconds
):
    async with virtual_cluster() as cluster:
        await end_pod_while_a_sandbox_waits(cluster, age_seconds, namespace, owners)
        await asyncio.sleep(kept_seconds)
        assert not cluster.running()

        await asyncio.sleep(10 if kept_seconds else 2)
        assert cluster.running() == {"box"}


@in_virtual_time
async def test_what_a_smaller_successor_leaves_is_soon_used():
    async with virtual_cluster() as cluster:
        await end_pod_while_a_sandbox_waits(cluster, 100)
        await asyncio.sleep(1)
        add_pod(cluster, "logs-second", memory="1Gi")
        await asyncio.sleep(10)

        assert cluster.running() == {"box"}


@pytest.mark.parametrize("end", ["deleted", "evicted and then deleted", "deleted before a takeover"])
@in_virtual_time
async def test_successor_fits_on_a_full_node_with_a_backlog(end):
    async with virtual_cluster() as cluster:
        cluster.add_node("a", memory="16Gi")
        add_pod(cluster, "logs-first")
        await asyncio.sleep(1)
        for number in range(4):
            cluster.submit("team", f"box-{number}", a_spec(memory="4Gi"))
        await asyncio.sleep(100)
        standby = cluster.new_replica()
        path = pod_path("logs", "logs-first")

        if end.startswith("evicted"):
            cluster.api.store(path, cluster.api.objects[path] | {"status": {"phase": "Failed", "reason": "Evicted"}})
        cluster.api.remove(path)
        await asyncio.sleep(1)
        if end.endswith("takeover"):
            await cluster.hand_over_to(standby)
        await asyncio.sleep(10)
        add_pod(cluster, "logs-second")
        await asyncio.sleep(100)

        assert len(cluster.running()) == 2
        assert held_gib(cluster) == 16


@pytest.mark.parametrize(
    ("name", "namespace", "node"),
    [("other-second", "logs", "a"), ("logs-second", "other", "a"), ("logs-second", "logs", "b")],
)
@in_virtual_time
async def test_pod_of_another_workload_or_node_is_no_successor(name, namespace, node):
    async with virtual_cluster() as cluster:
        await end_pod_while_a_sandbox_waits(cluster, 100)

        add_pod(cluster, name, namespace, memory="0", node=node)
        await asyncio.sleep(30)

        assert not cluster.running()


@in_virtual_time
async def test_each_replica_on_a_node_keeps_its_own_room_until_one_more_is_bound():
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        for number in range(3):
            add_pod(cluster, f"operator-{number}", "sandberth-system", owners=(), memory="1Gi")
        await asyncio.sleep(100)
        remaining = pod_path("sandberth-system", "operator-2")

        for number in range(2):
            cluster.api.remove(pod_path("sandberth-system", f"operator-{number}"))
        cluster.api.store(remaining, cluster.api.objects[remaining])
        await asyncio.sleep(1)
        assert held_gib(cluster) == 3

        add_pod(cluster, "operator-3", "sandberth-system", owners=(), memory="1Gi")
        await asyncio.sleep(1)
        assert held_gib(cluster) == 3

        await asyncio.sleep(65)
        assert held_gib(cluster) == 2


@in_virtual_time
async def test_sandbox_in_the_operators_namespace_frees_its_room_at_once():
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.submit("sandberth-system", "box", a_spec(memory="1Gi"))
        await asyncio.sleep(100)

        cluster.delete("sandberth-system", "box")
        await asyncio.sleep(2)

        assert held_gib(cluster) == 0


@pytest.mark.parametrize("sandboxes", [0, 13])
@in_virtual_time
async def test_larger_successor_gets_the_kept_room_and_only_one_warm_pod_gives_way(sandboxes):
    async with virtual_cluster() as cluster:
        cluster.add_node("a", memory="16Gi")
        add_pod(cluster, "logs-first", memory="2Gi")
        await asyncio.sleep(1)
        for number in range(sandboxes):
            cluster.submit("team", f"box-{number}", a_spec(memory="1Gi"))
        await asyncio.sleep(5)
        cluster.add_pool("warm", a_spec(memory="1Gi"), 14 - sandboxes)
        await asyncio.sleep(100)

        cluster.api.remove(pod_path("logs", "logs-first"))
        add_pod(cluster, "logs-second", memory="3Gi", node=None)
        created = cluster.api.pods_created
        await asyncio.sleep(20)

        assert cluster.api.pods_created == created
        assert len([pod for pod in cluster.pods_on("a") if pod.namespace != "logs"]) == 13


@in_virtual_time
async def test_room_that_is_kept_after_a_surge_does_not_make_a_sandbox_seem_too_large():
    async with virtual_cluster() as cluster:
        cluster.add_node("a", memory="16Gi")
        add_pod(cluster, "logs-first", memory="1Gi")
        await asyncio.sleep(100)
        add_pod(cluster, "logs-second", memory="1Gi")
        await asyncio.sleep(5)

        cluster.api.remove(pod_path("logs", "logs-first"))
        await asyncio.sleep(1)
        cluster.submit("team", "box", a_spec(memory="14500Mi"))
        await asyncio.sleep(2)

        assert "InsufficientMemory" in cluster.message_of("team", "box")
        assert "even when empty" not in cluster.message_of("team", "box")
