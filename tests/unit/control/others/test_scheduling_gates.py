"""Tests Sandboxes and pools beside a queueing system such as Kueue, which gates and preempts their Pods."""

import asyncio

import pytest

from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import pod_path, sandbox_path
from tests.support.virtualcluster import a_spec, slower_polls, virtual_cluster
from tests.support.virtualtime import in_virtual_time

GATED = "spec.nodeName: Forbidden: nodeName cannot be set until all schedulingGates have been cleared"
SPREAD = [{"maxSkew": 1, "topologyKey": "name", "whenUnsatisfiable": "DoNotSchedule"}]


@pytest.fixture(autouse=True)
def _slower_polls():
    with slower_polls():
        yield


def add_gates(api):
    dry_run = api.dry_run_pod

    async def admit(body):
        pod = await dry_run(body)
        if "nodeName" in pod["spec"]:
            raise ApiError(422, "Invalid", GATED)
        pod["spec"]["schedulingGates"] = [{"name": "example.com/queue"}]
        return pod

    api.dry_run_pod = admit


@in_virtual_time
async def test_gated_pod_of_kube_scheduler_has_neither_a_node_nor_a_deadline():
    async with virtual_cluster() as cluster:
        api = cluster.api
        cluster.add_node("a")
        add_gates(api)
        spec = a_spec(priority="low") | {"lifetime": {"startDeadlineSeconds": 10}}
        spec["podTemplate"]["spec"]["topologySpreadConstraints"] = SPREAD
        for name in ("first", "second"):
            cluster.submit("team", name, spec)
            await asyncio.sleep(30)

        assert {seen.waiting_reason for seen in cluster.leader.state.stores.sandboxes} == {"SchedulingGated"}
        assert not cluster.pods_on("a")

        for path in api.pods:
            api.objects[path]["spec"] |= {"schedulingGates": None, "nodeName": "a"}
            api.store(path, api.objects[path])
            await asyncio.sleep(5)
            api._start(path)
        await asyncio.sleep(1)

        assert cluster.running() == {"first", "second"}


@pytest.mark.parametrize("age_seconds", [0, 20], ids=["new", "older than the gate"])
@in_virtual_time
async def test_pool_behind_a_gate_says_so(age_seconds):
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.add_pool("team", a_spec(), ready=2)
        await asyncio.sleep(age_seconds)

        add_gates(cluster.api)
        cluster.submit("team", "box", a_spec())
        await asyncio.sleep(20)

        assert cluster.pool_condition("team")["reason"] == "SchedulingGated"


@in_virtual_time
async def test_sandbox_names_the_reason_for_which_its_pod_was_preempted():
    async with virtual_cluster() as cluster:
        api = cluster.api
        cluster.add_node("a")
        cluster.submit("team", "box", a_spec() | {"recovery": "Never"})
        await asyncio.sleep(5)
        path = pod_path("team", "box")

        condition = {"type": "TerminationTarget", "status": "True", "reason": "WorkloadEvictedDueToPreempted"}
        api.objects[path]["status"]["conditions"].append(condition)
        api.terminate(path, grace_seconds=1)
        await asyncio.sleep(5)

        assert condition["reason"] in api.objects[sandbox_path("team", "box")]["status"]["conditions"][-1]["message"]
