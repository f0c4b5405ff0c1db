"""Tests that `resources.minCpu` is a floor for the CPU request of every Pod that a Sandbox can get."""

import asyncio

import pytest
from pydantic import ValidationError

from sandberth.control.cache.admissionhistory import AdmissionHistory
from sandberth.control.scheduling.quota import quota_demand
from sandberth.control.scheduling.requirements import requirements_of
from sandberth.kube.names import EXCEEDS_ALL_NODES
from sandberth.kube.resources.sandbox import SandboxSpec
from tests.support.virtualcluster import virtual_cluster
from tests.support.virtualtime import in_virtual_time


def a_spec(min_cpu=None, cpu="1"):
    floor = {} if min_cpu is None else {"minCpu": min_cpu}
    return {"image": "busybox", "resources": {"cpu": cpu, "memory": "64Mi", **floor}}


def a_model(min_cpu=None):
    return SandboxSpec.model_validate(a_spec(min_cpu))


@pytest.mark.parametrize(("min_cpu", "requests"), [("1", [1000] * 2), (0.5, [500] * 4), ("100m", [250] * 8)])
@in_virtual_time
async def test_node_takes_as_many_sandboxes_as_the_higher_of_floor_and_divided_cpu_allows(min_cpu, requests):
    async with virtual_cluster() as cluster:
        cluster.add_node("node", cpu="2")
        await asyncio.sleep(1)

        for number in range(10):
            cluster.submit("team", f"box-{number}", a_spec(min_cpu))
        await asyncio.sleep(10)

        assert [pod.requests.cpu_millicores for pod in cluster.pods_on("node")] == requests


@in_virtual_time
async def test_sandbox_whose_floor_exceeds_every_node_says_so_and_holds_up_no_other():
    async with virtual_cluster() as cluster:
        cluster.add_node("node", cpu="2")
        await asyncio.sleep(1)

        cluster.submit("team", "reserving", a_spec("4", cpu="4"))
        await asyncio.sleep(60)
        cluster.submit("team", "sharing", a_spec(cpu="4"))
        await asyncio.sleep(5)

        assert EXCEEDS_ALL_NODES in cluster.message_of("team", "reserving")
        assert cluster.running() == {"sharing"}


@pytest.mark.parametrize(
    ("of_pool", "of_sandbox", "difference"),
    [("1000m", "1", None), ("500m", "1", "minCpu (1 instead of 500m)"), (None, "1", "minCpu (1 instead of unset)")],
)
@in_virtual_time
async def test_sandbox_claims_a_warm_pod_only_if_it_has_the_same_floor(of_pool, of_sandbox, difference):
    async with virtual_cluster() as cluster:
        cluster.add_node("node")
        cluster.add_pool("team", a_spec(of_pool), ready=1)
        await asyncio.sleep(30)

        cluster.submit("team", "box", a_spec(of_sandbox))
        await asyncio.sleep(5)

        (pod,) = [pod for pod in cluster.pods_on("node") if pod.warm is None]
        assert pod.requests.cpu_millicores == 1000
        assert (pod.name == "box") is (difference is not None)
        assert (difference or "") in cluster.message_of("team", "box")


@pytest.mark.parametrize(("demanded", "request_millicores"), [("300m", 500), ("800m", 800)])
def test_request_is_the_higher_of_the_floor_and_the_minimum_of_a_limit_range(demanded, request_millicores):
    history = AdmissionHistory(lambda: 0.0)
    history.learn_from_rejection("team", f"minimum cpu usage per Container is {demanded}, but request is 250m")

    requirements = history.within_limit_range(requirements_of(a_model("500m"), namespace="team"))

    assert requirements.cpu_request_at(400) == request_millicores


def test_quota_that_refuses_a_sandbox_with_a_floor_may_still_admit_one_without():
    assert quota_demand(a_model("1")) != quota_demand(a_model())


@pytest.mark.parametrize("min_cpu", ["1001m", 0, -1])
def test_operator_rejects_a_floor_outside_of_its_range(min_cpu):
    with pytest.raises(ValidationError, match="minCpu must be a quantity from 1m to cpu"):
        a_model(min_cpu)
