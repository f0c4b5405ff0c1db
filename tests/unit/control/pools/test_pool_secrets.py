"""Tests that a pool neither puts variables into annotations unasked, nor serves Pods from before a renewal."""

import asyncio

import pytest

from sandberth.kube import names
from sandberth.kube.api.paths import pod_path, pool_path, sandbox_path
from tests.support.virtualcluster import a_spec, slower_polls, virtual_cluster
from tests.support.virtualtime import in_virtual_time

TOKEN = {"env": [{"name": "TOKEN", "value": "made-up"}]}
OTHER = {"env": [{"name": "TOKEN", "value": "other"}]}


@pytest.fixture(autouse=True)
def _slower_polls():
    with slower_polls():
        yield


async def start(cluster, spec):
    """Return the Pod that a new Sandbox gets."""
    cluster.submit("team", "box", spec)
    await asyncio.sleep(3)
    return cluster.api.objects[pod_path("team", cluster.api.objects[sandbox_path("team", "box")]["status"]["podName"])]


@pytest.mark.parametrize(
    ("template", "allows_any", "is_warm"),
    [({}, False, False), (OTHER, False, False), (TOKEN, False, True), (OTHER, True, True)],
)
@in_virtual_time
async def test_variable_travels_in_an_annotation_only_if_the_pool_allows_it(template, allows_any, is_warm):
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.add_pool("team", a_spec() | template, ready=1, start="OnClaim")
        await asyncio.sleep(5)
        pool = cluster.api.objects[pool_path("team", "pool")]
        pool["metadata"]["annotations"] = {names.VARIABLES_ALLOWED_ANNOTATION: str(allows_any).lower()}
        cluster.api.store(pool_path("team", "pool"), pool)
        await asyncio.sleep(5)

        pod = await start(cluster, a_spec() | TOKEN | {"command": ["grade", "$(TOKEN)"]})

        assert (pod["metadata"]["name"] != "box") == is_warm
        assert ("made-up" in str(pod["metadata"])) == allows_any
        assert pod["spec"]["containers"][0].get("env", []) == ([] if allows_any else TOKEN["env"])
        assert is_warm or names.VARIABLES_ALLOWED_ANNOTATION in cluster.message_of("team", "box")


@in_virtual_time
async def test_sandbox_gets_no_pod_from_before_a_renewal():
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.add_pool("team", a_spec(), ready=2)
        await asyncio.sleep(5)
        cluster.api.start_seconds = 60
        cluster.renew_pool("team")

        pod = await start(cluster, a_spec())

        assert pod["metadata"]["name"] == "box"
