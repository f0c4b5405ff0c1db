"""Tests nodes under memory pressure in a cluster with the admission plugin PodTolerationRestriction, as on AKS."""

import asyncio

import pytest

from sandberth.control.nodes.fullnodes import FullNodes
from sandberth.control.settings import Settings
from sandberth.core.resources import Resources
from sandberth.kube.api.paths import node_path
from tests.support.builders import GIB
from tests.support.virtualcluster import a_spec, virtual_cluster
from tests.support.virtualtime import in_virtual_time

TAINT = {"key": "node.kubernetes.io/memory-pressure", "effect": "NoSchedule"}
ADDED = TAINT | {"operator": "Exists"}
SIDECAR = {"name": "proxy", "image": "proxy", "resources": {"requests": {"memory": "64Mi"}}}


def add_toleration(api, sidecars):
    """Like the plugin, this drops a Pod's own toleration if the added one covers it."""
    dry_run = api.dry_run_pod

    async def admit(body):
        pod = await dry_run(body)
        others = [each for each in pod["spec"].get("tolerations", ()) if each.get("key") != TAINT["key"]]
        pod["spec"]["tolerations"] = [*others, ADDED]
        pod["spec"]["containers"] += sidecars
        return pod

    api.dry_run_pod = admit


@pytest.mark.parametrize("sidecars", [[], [SIDECAR]], ids=["created with a node", "created unbound"])
@pytest.mark.parametrize(
    ("tolerations", "should_run"),
    [([], False), ([ADDED], True), ([TAINT], True), ([{"operator": "Exists"}], True)],
    ids=["none", "the same", "a narrower one", "all taints"],
)
@in_virtual_time
async def test_only_a_sandboxs_own_toleration_lets_it_onto_a_node_under_memory_pressure(
    sidecars, tolerations, should_run
):
    async with virtual_cluster() as cluster:
        api = cluster.api
        add_toleration(api, sidecars)
        cluster.add_node("a")
        cluster.submit("team", "first", a_spec())
        await asyncio.sleep(3)
        api.store(node_path("a"), api.objects[node_path("a")] | {"spec": {"taints": [TAINT]}})
        await asyncio.sleep(1)

        cluster.submit("team", "box", a_spec() | {"placement": {"tolerations": tolerations}})
        await asyncio.sleep(10)

        assert ("box" in cluster.running()) == should_run


@pytest.mark.parametrize("tolerations", [[], [ADDED]], ids=["added by admission", "its own"])
@in_virtual_time
async def test_node_under_memory_pressure_is_marked_as_full_for_a_pod_that_tolerates_it(tolerations):
    async with virtual_cluster(settings=Settings(scheduler_after_seconds=1)) as cluster:
        api = cluster.api
        full_nodes = FullNodes(cluster.leader.state)
        add_toleration(api, sidecars=[])
        cluster.add_node("a")
        cluster.submit("team", "first", a_spec())
        await asyncio.sleep(3)
        cluster.background["a"] = Resources(0, 15 * GIB)
        api.store(node_path("a"), api.objects[node_path("a")] | {"spec": {"taints": [TAINT]}})
        await asyncio.sleep(40)

        cluster.submit("team", "box", a_spec(limit="2Gi") | {"placement": {"tolerations": tolerations}})
        await asyncio.sleep(10)

        assert [pod.node_name for pod in full_nodes.plan()] == ["a"]
