"""Tests the order in which waiting Sandboxes get a node or quota, with the controller's real queues and timers."""

import asyncio
import time
from contextlib import asynccontextmanager
from random import Random

import pytest

from sandberth.core.nodes.facts import NodeSettings
from sandberth.kube.api.errors import ApiError
from tests.support.api_fakes import PriorityClasses
from tests.support.builders import GIB, a_fleet, a_node, an_allocatable
from tests.unit.fake_api import FakeApi, Harness


class LimitedApi(FakeApi):
    """Answers after a random number of turns of the event loop. A quota allows `quota` Pods, and none with 9 CPUs."""

    def __init__(self):
        super().__init__()
        self.client = PriorityClasses()
        self.quota = 1000
        self.created = []
        self._rng = Random(1)

    async def get(self, path):
        for _ in range(self._rng.randrange(20)):
            await asyncio.sleep(0)
        return await super().get(path)

    async def create_pod(self, body):
        pods = [path for path in self.objects if "/pods/" in path]
        has_nine_cpus = "'9'" in str(body["spec"])
        if len(pods) >= self.quota or has_nine_cpus:
            self.calls.append(("rejected", body))
            raise ApiError(403, "Forbidden", "exceeded quota: q")
        self.created.append(body["metadata"]["name"])
        return await super().create_pod(body)


class Leader(Harness):
    """An operator on the real clock, with one node. It takes over what an earlier one has stored in `api`."""

    def __init__(self, api, room):
        super().__init__(a_fleet(a_node(allocatable=an_allocatable(100_000))))
        self.api = api
        self.state.api = api
        self.set_room(room)
        for path, body in sorted(api.objects.items(), reverse=True):
            if "/pods/" in path:
                self.deliver_pod_event(body)
            else:
                self.state.stores.observe_sandbox(body)
        self.state.stores.mark_sandboxes_unverified()

    @property
    def now_s(self):
        return time.monotonic()

    @now_s.setter
    def now_s(self, _):
        """Ignore the fake time that Harness sets."""

    def set_room(self, room):
        self.state.fleet.set_settings("uid-of-node-a", NodeSettings(max_sandboxes=room))
        self.handlers.notify_flags_change()

    async def submit(self, name, namespace="team", cpu=1, priority=None):
        """Create a Sandbox in the same second as all others, and wait for its first status."""
        containers = [{"name": "main", "image": "busybox", "resources": {"requests": {"cpu": str(cpu)}}}]
        metadata = {"name": name, "namespace": namespace, "uid": f"uid-{name}", "generation": 1}
        body = {
            "metadata": metadata | {"creationTimestamp": "2030-01-01T00:00:00Z"},
            "spec": {"podTemplate": {"spec": {"containers": containers, "priorityClassName": priority}}},
        }
        self.put_sandbox(body)
        await until(lambda: "status" in body)

    def end(self, name):
        self.delete(name)
        self.remove_pod(name)


@asynccontextmanager
async def leading(api, room):
    leader = Leader(api, room)
    leader.reconciler.resync()
    async with asyncio.TaskGroup() as group:
        group.create_task(leader.reconciler.run())
        yield leader
        leader.reconciler.close()


async def until(condition):
    async with asyncio.timeout(20):
        while not condition():  # noqa: ASYNC110 - The fake API server has no events.
            await asyncio.sleep(0.001)


@pytest.mark.parametrize("restarts", [False, True], ids=["one leader", "new leader"])
@pytest.mark.parametrize("at_a_time", [1, 4])
@pytest.mark.parametrize("sizes", [1, 3], ids=["one size", "three sizes"])
async def test_room_goes_by_priority_then_to_namespaces_in_turn_and_then_to_the_oldest(sizes, at_a_time, restarts):
    api = LimitedApi()
    rng = Random(sizes)
    expected = ["z-high", "y-9", "x-9", "z-9", "y-8", "x-8", "z-8", "y-7", "z-7", "z-6", "z-5"]

    async def open_up(leader, first_room):
        for room in range(first_room, len(expected) + at_a_time, at_a_time):
            leader.set_room(room)
            await until(lambda room=room: len(api.created) == min(room, len(expected)))
            assert set(api.created) == set(expected[:room])

    async with leading(api, 0) as leader:
        for name in ("z-9", "z-8", "z-7", "z-6", "z-5", "y-9", "y-8", "y-7", "x-9", "x-8"):
            await leader.submit(name, namespace=name[0], cpu=1 + rng.randrange(sizes))
        await leader.submit("z-high", "z", priority="high")
        if not restarts:
            await open_up(leader, at_a_time)
    if restarts:
        async with leading(api, at_a_time) as leader:
            await open_up(leader, at_a_time)


async def test_new_sandbox_does_not_take_the_room_that_was_just_freed_for_a_waiting_one():
    api = LimitedApi()
    async with leading(api, 1) as leader:
        for name in ("running", "waiting"):
            await leader.submit(name)

        leader.end("running")
        await leader.submit("new", cpu=2)
        await until(lambda: len(api.created) == 2)

    assert api.created == ["running", "waiting"]


async def test_namespace_whose_webhook_fails_holds_nobody_up_even_with_a_higher_priority():
    api = LimitedApi()
    async with leading(api, 0) as leader:
        await leader.submit("stuck", "failing", priority="high")
        await leader.submit("healthy")
        api.creates.adjust("failing", 10, webhook_failure="failed calling webhook")
        hang = asyncio.Event()
        api.dry_run_pod = lambda body: answer_after(hang, body)

        leader.set_room(1)
        await until(lambda: api.created)
        hang.set()

    assert api.created == ["healthy"]


async def answer_after(event, body):
    await event.wait()
    return body


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True], ids=["one leader", "new leader"])
async def test_quota_goes_by_priority_and_then_to_the_oldest_that_fits(restarts):
    api = LimitedApi()
    api.quota = 1

    async def end_one_by_one(leader):
        queue = leader.reconciler.queue
        for count in range(2, 6):
            # A request that is already under way gets the quota, whatever its position.
            await until(lambda: len(queue) == 0 and not queue._running)
            leader.end(api.created[-1])
            if count == 2:
                await leader.submit("new", cpu=3)
            await until(lambda count=count: len(api.created) == count)

    async with leading(api, 10) as leader:
        for name, cpu in (("running", 1), ("too-large", 9), ("z", 1), ("y", 2), ("x", 1)):
            await leader.submit(name, cpu=cpu)
        await leader.submit("high", priority="high")
        if not restarts:
            await end_one_by_one(leader)
    if restarts:
        async with leading(api, 10) as leader:
            await end_one_by_one(leader)

    assert api.created == ["running", "high", "z", "y", "x"]


async def test_only_the_first_of_many_equal_sandboxes_asks_for_quota_and_all_follow_when_it_is_raised():
    api = LimitedApi()
    api.quota = 0
    names = [f"box-{number}" for number in range(30, 0, -1)]
    async with leading(api, 100) as leader:
        for name in names:
            await leader.submit(name)
        assert {body["metadata"]["name"] for verb, body in api.calls if verb == "rejected"} == {names[0]}

        api.quota = 30
        await until(lambda: len(api.created) == 30)

    assert api.created == names


async def start(harness, name, memory):
    uid = harness.apply(name, resources={"cpu": "1", "memory": memory})
    await harness.step(uid, times=2)
    return uid


async def test_small_sandbox_stays_pending_while_free_capacity_is_reserved_for_an_earlier_large_sandbox():
    harness = Harness(a_fleet(a_node(allocatable=an_allocatable(memory_bytes=2 * GIB))))
    demands = harness.reconciler.demands
    for name in ("a", "b"):
        await start(harness, name, "1Gi")
    big = await start(harness, "big", "2Gi")
    harness.now_s += 20
    harness.remove_pod("a")

    await start(harness, "later", "1Gi")

    assert "1 KeptForAnotherSandbox; free room is kept" in harness.status("later")["conditions"][0]["message"]
    # Room on node-a is reserved for the Sandbox "big", so deleting warm Pods there would not help the Sandbox "later".
    assert [demand.excluded for demand in demands.demands_without_node()] == [set(), {"uid-of-node-a"}]
    harness.remove_pod("b")
    await harness.step(big)
    assert harness.pod("big")["spec"]["nodeName"] == "node-a"
