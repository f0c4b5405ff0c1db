"""Tests Sandboxes and pools whose Pods get an init container from admission, which fails on some nodes."""

import asyncio

import pytest

from sandberth.control.settings import Settings
from sandberth.kube import names
from sandberth.kube.api.paths import sandbox_path
from tests.property import kubelet
from tests.support.builders import a_fleet, a_node
from tests.support.virtualcluster import a_spec, slower_polls, virtual_cluster
from tests.support.virtualtime import in_virtual_time
from tests.unit.fake_api import Harness

FAILED_CHECK = kubelet.status("Failed", kubelet.waiting("PodInitializing"), init=kubelet.exited(126))


@pytest.fixture(autouse=True)
def _slower_polls():
    with slower_polls():
        yield


def add_nodes_with_a_mesh(cluster, nodes, broken):
    api = cluster.api
    start = api._start

    def check_and_start(path):
        pod = api.objects.get(path)
        if pod is None or "nodeName" not in pod["spec"]:
            return
        pod["spec"]["initContainers"] = [{"name": "init"}]
        if pod["spec"]["nodeName"] in broken:
            api.store(path, pod | {"status": FAILED_CHECK})
        else:
            start(path)

    api._start = check_and_start
    for name in nodes:
        cluster.add_node(name)


@pytest.mark.parametrize("recovery", ["Never", "Recreate"])
@in_virtual_time
async def test_sandboxes_run_on_the_other_nodes_and_the_broken_one_is_blamed(recovery):
    async with virtual_cluster() as cluster:
        add_nodes_with_a_mesh(cluster, "abc", broken="c")

        for number in range(12):
            cluster.submit("team", f"box-{number}", a_spec() | {"recovery": recovery})
        await asyncio.sleep(8)

        assert len(cluster.running()) == 12
        assert cluster.leader.state.fleet.by_name("c").health.is_failing


@in_virtual_time
async def test_failure_on_every_node_ends_a_sandbox_after_three_pods_and_blames_none():
    async with virtual_cluster() as cluster:
        add_nodes_with_a_mesh(cluster, "abcd", broken="abcd")

        cluster.submit("team", "box", a_spec())
        await asyncio.sleep(30)

        status = cluster.api.objects[sandbox_path("team", "box")]["status"]
        assert (status["phase"], status.get("startedAt"), cluster.api.pods_created) == ("Failed", None, 3)
        assert "container init ended with exit code 126" in status["conditions"][-1]["message"]
        assert not cluster.leader.state.fleet.starts.failing()


@in_virtual_time
async def test_pool_avoids_the_broken_node_without_a_backoff():
    async with virtual_cluster() as cluster:
        add_nodes_with_a_mesh(cluster, "ab", broken="b")

        cluster.add_pool("team", a_spec(), ready=12)
        await asyncio.sleep(8)

        assert cluster.pool_condition("team")["reason"] == "Full"
        assert cluster.api.pods_created <= 12 + 4


@pytest.mark.parametrize("nodes", ["ab", "abcdef"])
@in_virtual_time
async def test_pool_that_fails_on_every_node_names_the_container_and_slows_down(nodes):
    async with virtual_cluster() as cluster:
        add_nodes_with_a_mesh(cluster, nodes, broken=nodes)

        cluster.add_pool("team", a_spec(), ready=1)
        await asyncio.sleep(300)

        assert cluster.pool_condition("team")["message"].endswith("container init ended with exit code 126")
        assert cluster.api.pods_created <= 10 * len(nodes)


@in_virtual_time
async def test_pools_blame_no_node_for_a_brief_failure_on_all():
    async with virtual_cluster() as cluster:
        broken = set("abcdefghij")
        add_nodes_with_a_mesh(cluster, sorted(broken), broken)
        cluster.add_pool("team", a_spec(), ready=1)
        await asyncio.sleep(2)
        broken.clear()
        await asyncio.sleep(20)

        assert cluster.pool_condition("team")["reason"] == "Full"
        assert not any(node.health.namespaces for node in cluster.leader.state.fleet.nodes.values())


@in_virtual_time
async def test_pool_that_fails_on_every_node_asks_for_no_further_one():
    async with virtual_cluster(settings=Settings(scheduler_after_seconds=1)) as cluster:
        add_nodes_with_a_mesh(cluster, "ab", broken="ab")
        unbound = []
        cluster.api.pod_watchers.append(lambda pod: pod.unbound and unbound.append(pod.name))

        cluster.add_pool("team", a_spec(), ready=4)
        await asyncio.sleep(90)

        assert unbound == []


async def test_mistyped_command_after_an_injected_init_container_fails_the_sandbox_at_once():
    harness = Harness(a_fleet(a_node("a"), a_node("b")))
    uid = harness.apply()
    await harness.step(uid)
    harness.pod()["spec"]["initContainers"] = [{"name": "init"}]
    not_found = {"terminated": {"reason": "StartError", "exitCode": 128}}

    harness.set_pod_status(**kubelet.status("Failed", not_found, init=kubelet.exited(0)))
    await harness.step(uid)

    assert harness.status()["phase"] == "Failed"


async def test_init_container_counts_as_the_sandboxs_own_in_the_pod_of_an_earlier_release():
    harness = Harness()
    await harness.step(harness.apply())
    harness.pod()["spec"]["initContainers"] = [{"name": "init"}]
    del harness.pod()["metadata"]["annotations"][names.INIT_CONTAINERS_ANNOTATION]

    harness.set_pod_status(**FAILED_CHECK)

    assert not harness.state.pod_of("uid-box").failed_before_own_containers
