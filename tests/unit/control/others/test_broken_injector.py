"""Tests a namespace in which admission patches an invalid quantity into every Pod."""

import asyncio
from random import Random
from statistics import mean

import pytest

from sandberth.control.api import _send_and_adjust
from sandberth.kube.api.errors import ApiError
from tests.support.virtualcluster import a_spec, slower_polls, virtual_cluster
from tests.support.virtualtime import in_virtual_time

INVALID_QUANTITY = "Internal error occurred: quantities must match the regular expression '^([+-]?[0-9.]+)$'"
JOBS_THAT_FIT = 16


def break_namespace(api):
    dry_run = api.dry_run_pod

    async def admit(body):
        pod = await dry_run(body)
        if pod["metadata"]["namespace"] == "broken":
            raise ApiError(500, "InternalError", INVALID_QUANTITY)
        return pod

    api.dry_run_pod = lambda body: _send_and_adjust(admit(body), api.creates, body["metadata"]["namespace"])


def end_each_job_within_a_minute(cluster):
    rng = Random(1)
    started = set()

    def on_pod(pod):
        if pod.name not in started:
            started.add(pod.name)
            asyncio.get_running_loop().call_later(rng.uniform(10, 60), cluster.delete, pod.namespace, pod.name)

    cluster.api.pod_watchers.append(on_pod)


@pytest.mark.slow
@pytest.mark.parametrize("memory", ["2Gi", "8Gi", "16Gi"])
@in_virtual_time
async def test_sandboxes_of_a_broken_namespace_keep_no_nodes_from_a_healthy_one(memory):
    with slower_polls():
        async with virtual_cluster() as cluster:
            break_namespace(cluster.api)
            end_each_job_within_a_minute(cluster)
            for name in "ab":
                cluster.add_node(name)
            await asyncio.sleep(1)
            for number in range(130):
                cluster.submit("team", f"job-{number}", a_spec(memory="2Gi"))
            await asyncio.sleep(2)

            for number in range(30):
                cluster.submit("broken", f"box-{number}", a_spec(memory=memory))
            jobs = []
            for _ in range(200):
                await asyncio.sleep(1)
                jobs.append(len(cluster.api.pods))

            assert mean(jobs) > 0.88 * JOBS_THAT_FIT
            assert "quantities must match" in cluster.message_of("broken", "box-0")
