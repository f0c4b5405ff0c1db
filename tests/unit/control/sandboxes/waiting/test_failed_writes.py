"""Tests that a write which fails just as a Sandbox gets room costs neither its position nor its namespace's turn."""

import asyncio

import pytest

from sandberth.kube.api.errors import ApiError
from tests.support.flakywrites import throttled
from tests.support.virtualcluster import a_spec, slower_polls, virtual_cluster
from tests.support.virtualtime import in_virtual_time

NO_LEADER = ApiError(500, "InternalError", "etcdserver: leader changed")
CONFLICT = ApiError(409, "Conflict", "it has changed")
FORBIDDEN = ApiError(403, "Forbidden", "no")
THROTTLED = throttled(1)
WHOLE_NODE = a_spec(memory="16Gi")
# The first Sandbox's priority, and the namespace of the one that must stay behind it.
RIVALS = {"by priority": ("high", "other"), "by age": ("", "team"), "by turn": ("", "other")}


@pytest.fixture(autouse=True)
def _slower_polls():
    with slower_polls():
        yield


async def queue_up(cluster, rival):
    """An empty pool matches the first waiter, which therefore has to record its cold start."""
    priority, namespace = RIVALS[rival]
    spec = a_spec(memory="16Gi", priority=priority)
    cluster.add_node("a")
    cluster.add_pool("team", spec, ready=0)
    for arrival in [("ops", "resident", WHOLE_NODE), ("team", "first", spec), (namespace, "second", WHOLE_NODE)]:
        cluster.submit(*arrival)
        await asyncio.sleep(5)


@pytest.mark.parametrize(
    ("write", "errors"),
    [
        ("put_sandbox_status", [NO_LEADER]),
        ("put_sandbox_status", [NO_LEADER] * 4),
        ("put_sandbox_status", [CONFLICT] * 5),
        ("create_pod", [THROTTLED] * 2),
    ],
    ids=["one error", "four errors", "conflicts", "throttled"],
)
@pytest.mark.parametrize("rival", RIVALS)
@in_virtual_time
async def test_first_waiter_gets_the_room_although_its_write_fails(rival, write, errors):
    async with virtual_cluster() as cluster:
        await queue_up(cluster, rival)

        cluster.flaky_writes.fail_next(write, "first", errors)
        cluster.delete("ops", "resident")
        await asyncio.sleep(30)

        assert cluster.running() == {"first"}


@pytest.mark.parametrize(("error", "max_seconds", "max_writes"), [(NO_LEADER, 12, 7), (FORBIDDEN, 3, 3)])
@in_virtual_time
async def test_waiter_whose_writes_keep_failing_backs_off_and_lets_the_next_one_pass(error, max_seconds, max_writes):
    async with virtual_cluster() as cluster:
        await queue_up(cluster, "by priority")
        errors = [error] * 100

        left = cluster.flaky_writes.fail_next("put_sandbox_status", "first", errors)
        cluster.delete("ops", "resident")
        await asyncio.sleep(max_seconds)

        assert cluster.running() == {"second"}
        assert len(errors) - len(left) <= max_writes


@pytest.mark.parametrize(
    ("write", "error"),
    [("put_sandbox_status", NO_LEADER), ("put_sandbox_status", CONFLICT), ("create_pod", THROTTLED)],
    ids=["errors", "conflicts", "throttled"],
)
@in_virtual_time
async def test_namespace_whose_writes_all_fail_delays_another_only_once(write, error):
    async with virtual_cluster() as cluster:
        await queue_up(cluster, "by turn")
        names = [f"more-{number}" for number in range(10)]
        for name in names:
            cluster.submit("team", name, WHOLE_NODE)
        await asyncio.sleep(5)

        for name in ["first", *names]:
            cluster.flaky_writes.fail_next(write, name, [error] * 100)
        cluster.delete("ops", "resident")
        await asyncio.sleep(20)

        assert cluster.running() == {"second"}


@in_virtual_time
async def test_waiter_whose_claim_meets_an_edit_keeps_the_turn_of_its_namespace():
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.add_pool("team", WHOLE_NODE, ready=1)
        await asyncio.sleep(5)
        cluster.set_node_settings("a", maxSandboxes=0)  # This forbids the claim, but leaves the warm Pod.
        for namespace, name in [("team", "first"), ("other", "second")]:
            await asyncio.sleep(5)
            cluster.submit(namespace, name, WHOLE_NODE)
        await asyncio.sleep(5)
        put_status = cluster.api.put_sandbox_status

        async def edit_first(metadata, status):
            if status["phase"] == "Running":
                cluster.api.put_sandbox_status = put_status
                cluster.touch("team", "first")
            return await put_status(metadata, status)

        cluster.api.put_sandbox_status = edit_first
        cluster.set_node_settings("a")
        await asyncio.sleep(30)

        assert cluster.running() == {"first"}


@in_virtual_time
async def test_failed_write_of_a_sandbox_that_has_not_waited_holds_up_no_other():
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.add_node("b")
        cluster.add_pool("team", a_spec(), ready=0)
        await asyncio.sleep(5)

        cluster.flaky_writes.fail_next("put_sandbox_status", "first", [throttled(8)])
        cluster.submit("team", "first", a_spec())
        await asyncio.sleep(0.2)
        cluster.submit("team", "second", a_spec())
        await asyncio.sleep(1.5)

        assert "second" in cluster.running()


@in_virtual_time
async def test_large_sandbox_keeps_its_emptied_node_after_a_throttled_create():
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        for number in range(12):
            cluster.submit("small", f"small-{number}", a_spec(memory="4Gi"))
        await asyncio.sleep(5)
        cluster.submit("team", "large", WHOLE_NODE)
        await asyncio.sleep(60)

        left = cluster.flaky_writes.fail_next("create_pod", "large", [THROTTLED])
        while left:
            cluster.delete("small", min(cluster.running()))
            await asyncio.sleep(10)

        assert cluster.running() == {"large"}


@in_virtual_time
async def test_many_urgent_waiters_whose_writes_all_fail_soon_let_another_namespace_pass():
    async with virtual_cluster() as cluster:
        await queue_up(cluster, "by priority")
        names = [f"more-{number}" for number in range(40)]
        for name in names:
            cluster.submit("team", name, a_spec(memory="16Gi", priority="high"))
        await asyncio.sleep(5)

        for name in ["first", *names]:
            cluster.flaky_writes.fail_next("put_sandbox_status", name, [NO_LEADER] * 1000)
        cluster.delete("ops", "resident")
        await asyncio.sleep(30)

        assert cluster.running() == {"second"}


@in_virtual_time
async def test_outage_that_has_ended_does_not_cost_a_later_waiter_its_position():
    urgent = a_spec(memory="16Gi", priority="high")
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.submit("team", "resident", WHOLE_NODE)
        await asyncio.sleep(5)
        cluster.add_pool("team", urgent, ready=1)
        cluster.submit("team", "earlier", urgent)
        await asyncio.sleep(5)
        cluster.flaky_writes.fail_next("put_sandbox_status", "earlier", [NO_LEADER] * 8)
        cluster.delete("team", "resident")
        await asyncio.sleep(90)
        assert cluster.running() == {"earlier"}
        cluster.submit("team", "first", urgent)
        cluster.submit("team", "second", a_spec(priority="low"))
        await asyncio.sleep(5)

        cluster.flaky_writes.fail_next("put_sandbox_status", "first", [NO_LEADER])
        cluster.delete("team", "earlier")
        await asyncio.sleep(30)

        assert cluster.running() == {"first"}
