"""Tests that a Pod which admission does not let the operator delete stops nothing else, and is named."""

import asyncio

import pytest

from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import sandbox_path
from tests.support.audit import assert_comes_to_rest
from tests.support.virtualcluster import a_spec, slower_polls, virtual_cluster
from tests.support.virtualtime import in_virtual_time

DENIED = ApiError(422, "Invalid", "ValidatingAdmissionPolicy 'keep' with binding 'keep' denied request: protected")
WEBHOOK_DOWN = ApiError(500, "InternalError", 'failed calling webhook "keep.example.com": connection refused')
SPEC = a_spec(memory="4Gi")
EXPIRED = {"lifetime": {"shutdownTime": "2020-01-01T00:00:00Z"}}


@pytest.fixture(autouse=True)
def _slower_polls():
    with slower_polls():
        yield


class Policy:
    """Refuses to delete the Pods whose names it `protects`."""

    def __init__(self, api, protects, error=DENIED):
        self.protects = protects
        self.refusals = 0
        self.seconds = 0.01
        self._error = error
        self._delete = api.delete_pod
        api.delete_pod = self._delete_pod

    async def _delete_pod(self, namespace, name, *arguments, **options):
        if not self.protects(name):
            return await self._delete(namespace, name, *arguments, **options)
        self.refusals += 1
        await asyncio.sleep(self.seconds)
        raise self._error.with_traceback(None)


def warnings(cluster):
    events = cluster.leader.state.events._pending.values()
    return {(each.about.kind, each.about.name): each.message for each in events if each.reason == "FailedDelete"}


def edit(cluster, name, fields):
    path = sandbox_path("team", name)
    body = cluster.api.objects[path]
    body["metadata"]["generation"] += 1
    cluster.api.store(path, body | {"spec": body["spec"] | fields})


async def fill_pool(cluster, memory="64Gi", **options):
    cluster.add_node("a", memory=memory)
    cluster.add_pool("team", SPEC, ready=4, **options)
    await asyncio.sleep(10)
    return [pod.name for pod in cluster.api.pods.values()]


@pytest.mark.parametrize("error", [DENIED, WEBHOOK_DOWN], ids=["denied", "webhook down"])
@in_virtual_time
async def test_pool_with_an_undeletable_pod_refills_stays_full_and_warns(error):
    async with virtual_cluster() as cluster:
        protected, *_ = await fill_pool(cluster)
        Policy(cluster.api, lambda name: name == protected, error)

        cluster.renew_pool("team")
        await asyncio.sleep(10)
        for number in range(5):
            cluster.submit("team", f"box-{number}", SPEC)
        await asyncio.sleep(30)

        assert cluster.api.pod_count("team") == 1 + 4 + 5
        assert cluster.pool_condition("team")["reason"] == "Full"
        assert warnings(cluster) == {("SandboxPool", "pool"): f"Pod {protected} cannot be deleted: {error.message}"}


@pytest.mark.parametrize("deletable", range(4))
@pytest.mark.parametrize("shortage", ["capacity", "quota"])
@in_virtual_time
async def test_another_warm_pod_gives_way_in_place_of_an_undeletable_one(shortage, deletable):
    async with virtual_cluster() as cluster:
        pods = await fill_pool(cluster, memory="16Gi" if shortage == "capacity" else "64Gi")
        Policy(cluster.api, lambda name: name != pods[deletable])
        cluster.api.quotas["team"] = 4

        cluster.submit("other" if shortage == "capacity" else "team", "box", a_spec(memory="3Gi"))
        await asyncio.sleep(60)

        assert cluster.running() == {"box"}


@in_virtual_time
async def test_room_that_an_undeletable_pod_holds_does_not_count_as_free_for_a_waiter():
    async with virtual_cluster() as cluster:
        protected, *_ = await fill_pool(cluster, memory="16Gi")
        Policy(cluster.api, lambda name: name == protected)
        cluster.submit("other", "large", a_spec(memory="16Gi"))
        await asyncio.sleep(10)

        cluster.submit("other", "small", a_spec())
        await asyncio.sleep(5)

        assert cluster.running() == {"small"}


@pytest.mark.parametrize(("cause", "claimable"), [("waiter", 3), ("renewal", 2)])
@in_virtual_time
async def test_pool_that_cannot_make_room_keeps_pods_for_claims_and_says_why(cause, claimable):
    async with virtual_cluster() as cluster:
        await fill_pool(cluster, memory="16Gi")
        Policy(cluster.api, lambda _: True)
        if cause == "waiter":
            cluster.submit("other", "waiter", a_spec())
        else:
            cluster.edit_pool("team", maxAge="5s")
        await asyncio.sleep(100)
        assert DENIED.message in cluster.pool_condition("team")["message"]

        for number in range(4):
            cluster.submit("team", f"box-{number}", SPEC)
        await asyncio.sleep(5)

        assert len(cluster.running()) == 2
        await asyncio.sleep(40)  # A waiter that is ahead has the first right to the place of the last Pod.
        assert len(cluster.running()) == claimable


@in_virtual_time
async def test_retries_at_a_hanging_webhook_do_not_delay_the_refill():
    async with virtual_cluster() as cluster:
        old = await fill_pool(cluster, memory="256Gi")
        policy = Policy(cluster.api, lambda name: name in old, WEBHOOK_DOWN)
        cluster.renew_pool("team")
        await asyncio.sleep(10)
        policy.seconds = 10

        for number in range(20):
            cluster.submit("team", f"box-{number}", SPEC)
            await asyncio.sleep(1.5)
            assert "warm start" in cluster.message_of("team", f"box-{number}")


@in_virtual_time
async def test_large_sandbox_gets_its_kept_node_soon_after_a_brief_refusal():
    async with virtual_cluster() as cluster:
        cluster.submit("other", "resident", a_spec(memory="8Gi"))
        await fill_pool(cluster, memory="16Gi")
        cluster.submit("other", "large", a_spec(memory="16Gi"))
        await asyncio.sleep(25)
        policy = Policy(cluster.api, lambda name: name.startswith("pool"))

        cluster.delete("other", "resident")
        await asyncio.sleep(3)
        cluster.submit("other", "small", a_spec())
        await asyncio.sleep(1)
        policy.protects = lambda _: False
        await asyncio.sleep(15)

        assert policy.refusals
        assert cluster.running() == {"large"}


@pytest.mark.slow
@pytest.mark.parametrize(("error", "backoff_seconds"), [(DENIED, 60), (WEBHOOK_DOWN, 8)])
@in_virtual_time
async def test_pods_and_requests_stay_bounded_while_every_delete_is_refused_for_an_hour(error, backoff_seconds):
    async with virtual_cluster() as cluster:
        await fill_pool(cluster, max_age="5m")
        for name in ("expired", "suspended", "deleted"):
            cluster.submit("team", name, a_spec())
        await asyncio.sleep(5)
        policy = Policy(cluster.api, lambda _: True, error)
        writes = []
        cluster.api.watchers.append(lambda path, *_: "/team/" in path and writes.append(path))

        edit(cluster, "expired", EXPIRED)
        edit(cluster, "suspended", {"suspended": True})
        cluster.delete("team", "deleted")
        await asyncio.sleep(1800)
        await cluster.restart()
        cluster.submit("other", "large", a_spec(memory="64Gi"))
        await asyncio.sleep(1800)

        assert cluster.api.pods_created == 3 + 2 * 4
        assert policy.refusals < 1.3 * 3600 * cluster.api.pods_created / backoff_seconds
        assert len(writes) < 50
        assert cluster.pool_condition("team")["reason"] == "RefusedByPolicy"
        about = {("Sandbox", "expired"), ("Sandbox", "suspended"), ("Pod", "deleted"), ("SandboxPool", "pool")}
        assert warnings(cluster).keys() == about

        policy.protects = lambda _: False
        await asyncio.sleep(100)
        assert cluster.running() == {"large"}
        cluster.delete("other", "large")
        await asyncio.sleep(30)
        assert (cluster.pool_condition("team")["reason"], len(cluster.api.pods)) == ("Full", 4)
        await assert_comes_to_rest(cluster)
