"""Tests that a Sandbox says so if, and only if, it exceeds a whole ResourceQuota."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from sandberth.control.sandboxes.placing.actions import rejected
from sandberth.control.scheduling import quota
from sandberth.control.scheduling.quota import whole_quota_remark
from sandberth.kube.api.errors import ApiError
from sandberth.kube.names import EXCEEDS_WHOLE_QUOTA, PlacedReason
from sandberth.kube.phrases import quota_name
from tests.support.virtualcluster import a_spec, virtual_cluster
from tests.support.virtualtime import in_virtual_time

BOXES = [f"box-{number}" for number in range(20)]


def an_error(requested, used, limited):
    return f'pods "a" is forbidden: exceeded quota: q, requested: {requested}, used: {used}, limited: {limited}'


@pytest.mark.parametrize(
    ("error", "exceeded"),
    [
        (an_error("limits.cpu=170", "limits.cpu=10", "limits.cpu=160"), "limits.cpu"),
        (an_error("limits.cpu=160", "limits.cpu=10", "limits.cpu=160"), ""),
        (an_error("cpu=1500m,memory=2Gi", "cpu=1,memory=0", "cpu=2,memory=2047Mi"), "memory"),
        (an_error("cpu=3,pods=1", "cpu=0,pods=0", "cpu=2,pods=0"), "cpu and pods"),
        (an_error("cpu=many", "cpu=0", "cpu=2"), ""),
        ("exceeded quota: ask your administrator", ""),
    ],
)
def test_remark_names_the_resources_of_which_even_an_unused_quota_has_too_little(error, exceeded):
    remark = whole_quota_remark(error)

    assert remark.partition(", so")[0] == (f"{EXCEEDS_WHOLE_QUOTA} for {exceeded}" if exceeded else "")


def test_message_with_the_remark_is_parsed_like_the_error_itself():
    error = an_error("count/pods=1", "count/pods=1", "count/pods=0")
    raised = {"status": {"hard": {"count/pods": "2"}, "used": {"count/pods": "1"}}}

    message = rejected(PlacedReason.QUOTA_EXCEEDED, error, None).message

    assert message.startswith(EXCEEDS_WHOLE_QUOTA)
    assert quota_name(message) == "q"
    assert quota.is_already_exceeded(message)
    assert quota.has_more_room(raised, message)


async def submit_in_turn(cluster, names, spec):
    for name in names:
        cluster.submit("team", name, spec)
        await asyncio.sleep(0.2)


def with_remark(cluster, names):
    return [name for name in names if cluster.message_of("team", name).startswith(EXCEEDS_WHOLE_QUOTA)]


@pytest.mark.parametrize("restarts", [False, True])
@in_virtual_time
async def test_all_equal_sandboxes_have_the_remark_until_the_quota_is_raised(restarts):
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.api.quotas["team"] = 0
        await cluster.restart()
        await submit_in_turn(cluster, BOXES, a_spec())
        await asyncio.sleep(120)
        if restarts:
            await cluster.restart()
            await asyncio.sleep(120)
        assert with_remark(cluster, BOXES) == BOXES

        cluster.api.quotas["team"] = 2
        await asyncio.sleep(10)
        assert cluster.running() == set(BOXES[:2])

        await asyncio.sleep(180)
        assert with_remark(cluster, BOXES) == []


@in_virtual_time
async def test_small_sandbox_never_gets_the_remark_of_a_large_one_ahead_of_it():
    async with virtual_cluster() as cluster:
        admit = cluster.api.dry_run_pod
        store = cluster.api.store
        seen = {"large": set(), "small": set()}

        async def reject(body):
            await admit(body)
            cpu = body["spec"]["containers"][0]["resources"]["limits"]["cpu"]
            raise ApiError(403, "Forbidden", an_error(f"limits.cpu={cpu}", "limits.cpu=2", "limits.cpu=2"))

        def record(path, body):
            for condition in body.get("status", {}).get("conditions", ()):
                if condition.get("reason") == PlacedReason.QUOTA_EXCEEDED:
                    size, _, _ = body["metadata"]["name"].partition("-")
                    seen[size].add(condition["message"].startswith(EXCEEDS_WHOLE_QUOTA))
            return store(path, body)

        cluster.api.dry_run_pod = reject
        cluster.api.store = record
        cluster.add_node("a")
        await cluster.restart()
        await submit_in_turn(cluster, ["large-1", "large-2"], a_spec(cpu="3"))
        await asyncio.sleep(5)
        cluster.submit("team", "large-3", a_spec(cpu="3"))  # Its group tries again, and blocks others meanwhile.
        for number in range(5):
            cluster.submit("team", f"small-{number}", a_spec(cpu="1"))
        await asyncio.sleep(120)

    assert seen == {"large": {True}, "small": {False}}


@in_virtual_time
async def test_remark_does_not_come_and_go_while_the_api_server_names_two_quotas_in_turn():
    too_small = an_error("cpu=3", "cpu=0", "cpu=2")
    full = an_error("pods=1", "pods=2", "pods=2").replace("quota: q", "quota: other")
    async with virtual_cluster() as cluster:
        cluster.api.dry_run_pod = AsyncMock(side_effect=ApiError(403, "Forbidden", too_small))
        cluster.add_node("a")
        await submit_in_turn(cluster, BOXES, a_spec())
        await asyncio.sleep(120)

        cluster.api.dry_run_pod.side_effect = ApiError(403, "Forbidden", full)
        await asyncio.sleep(300)

        assert with_remark(cluster, BOXES) == BOXES[1:], "only the first one gets the API server's own answer"
