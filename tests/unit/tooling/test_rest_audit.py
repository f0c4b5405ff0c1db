"""Tests that the audit of the liveness and twin checks finds a loop that is planted in a pool."""

import asyncio
from contextlib import nullcontext

import pytest

from sandberth.kube.api.paths import pod_path
from tests.support import audit
from tests.support.virtualcluster import a_spec, slower_polls, virtual_cluster
from tests.support.virtualtime import in_virtual_time


async def keep_deleting(cluster, namespace):
    while True:
        await asyncio.sleep(40)
        for pod in [pod for pod in cluster.api.pods.values() if pod.namespace == namespace]:
            cluster.api.remove(pod_path(namespace, pod.name))


@pytest.mark.parametrize(("node", "is_excused"), [("a", True), ("b", False)])
@in_virtual_time
async def test_underestimated_pod_excuses_churn_only_in_a_pool_on_its_nodes(node, is_excused):
    with slower_polls():
        async with virtual_cluster() as cluster:
            cluster.add_node("a")
            cluster.add_node("b")
            cluster.shares["heavy"] = (0.1, 0.9)
            cluster.add_pool("heavy", a_spec(limit="4Gi") | {"placement": {"nodeSelector": {"name": "a"}}}, ready=1)
            cluster.add_pool("team", a_spec() | {"placement": {"nodeSelector": {"name": node}}}, ready=1)
            loop = asyncio.create_task(keep_deleting(cluster, "team"))

            with nullcontext() if is_excused else pytest.raises(AssertionError, match="loop: team/pool"):
                await audit.assert_comes_to_rest(cluster)
            loop.cancel()
