"""Tests how `wait_exit` waits for the operator to judge a program that has exited with 0."""

import asyncio
import json

import pytest

from sandberth import SandboxFailed
from tests.support.client_objects import ended
from tests.support.virtualtime import in_virtual_time
from tests.unit.client.virtual_plane import VirtualPlane, now, refusal

FIELDS = {"image": "i", "cpu": 1, "memory": "1Gi"}
SUCCEEDED = {"phase": "Succeeded"}


class JobPlane(VirtualPlane):
    """Every program has exited with 0, but its Sandbox is Running until `report` changes that."""

    def __init__(self, monkeypatch):
        super().__init__(monkeypatch)
        self.pod_uid = "first"  # None once the Pods are deleted.
        self._events = asyncio.Queue()

    def report(self, status):
        for name, old in self.sandboxes.items():
            metadata = old["metadata"] | {"resourceVersion": str(int(old["metadata"]["resourceVersion"]) + 1)}
            self.sandboxes[name] = old | {"metadata": metadata, "status": old["status"] | status}
            self._events.put_nowait({"type": "MODIFIED", "object": self.sandboxes[name]})

    async def get(self, path):
        body = await super().get(path)
        if "/pods/" not in path:
            return body
        if self.pod_uid is None:
            raise refusal(404, "NotFound", name=body["metadata"]["name"])
        exited = {"name": "sandbox", "state": {"terminated": {"exitCode": 0}}}
        status = {"phase": "Succeeded", "containerStatuses": [exited]}
        return body | {"metadata": body["metadata"] | {"uid": self.pod_uid}, "status": status}

    async def watch_lines(self, _path, _params):
        await self._serve("watch")
        while True:
            yield json.dumps(await self._events.get()).encode()


async def begin_waiting(client, seconds=5):
    """Return a call of `wait_exit` that has waited for so long."""
    job = await client.create(**FIELDS)
    waiting = asyncio.create_task(job.wait_exit())
    await asyncio.sleep(seconds)
    assert not waiting.done()
    return waiting


@pytest.mark.parametrize("lag_seconds", [1, 10])
@in_virtual_time
async def test_wait_exit_reads_each_pod_and_sandbox_once_and_returns_with_the_verdict(monkeypatch, lag_seconds):
    plane = JobPlane(monkeypatch)
    async with plane.client() as client:
        jobs = [await client.create(**FIELDS) for _ in range(100)]
        plane.requests.clear()
        exits = asyncio.gather(*(job.wait_exit() for job in jobs))
        await asyncio.sleep(lag_seconds)
        reported_at = now()

        plane.report(SUCCEEDED)

        assert {each.code for each in await exits} == {0}
        assert now() - reported_at < 0.1
        assert (plane.requests["get pod"], plane.requests["get"], plane.requests["list"]) == (100, 100, 1)


@in_virtual_time
async def test_wait_exit_reads_only_the_pod_of_a_sandbox_that_is_known_to_have_succeeded(monkeypatch):
    plane = JobPlane(monkeypatch)
    async with plane.client() as client:
        job = await client.create(**FIELDS)
        plane.report(SUCCEEDED)
        await job.wait("finished")
        plane.requests.clear()

        await job.wait_exit()

        assert plane.requests == {"get pod": 1}


@pytest.mark.parametrize(
    ("status", "pod_uid", "reason"),
    [
        (ended("Failed"), "first", "Failed"),
        ({"phase": "Pending"}, None, "PodLost"),
        ({"phase": "Running", "placement": {"attempt": 2}}, "second", "PodLost"),
    ],
    ids=["fails", "waits for another Pod", "has another Pod"],
)
@in_virtual_time
async def test_wait_exit_raises_as_soon_as_the_operator_gives_up_the_pod(monkeypatch, status, pod_uid, reason):
    plane = JobPlane(monkeypatch)
    async with plane.client() as client:
        waiting = await begin_waiting(client)

        plane.report(status)
        await asyncio.sleep(0.1)  # The operator deletes the Pod only after it has written the status.
        plane.pod_uid = pod_uid

        with pytest.raises(SandboxFailed) as raised:
            await asyncio.wait_for(waiting, 0.5)

    assert raised.value.reason == reason


@in_virtual_time
async def test_wait_exit_raises_if_the_pod_is_deleted_while_the_operator_is_down(monkeypatch):
    plane = JobPlane(monkeypatch)
    async with plane.client() as client:
        waiting = await begin_waiting(client)

        plane.pod_uid = None

        with pytest.raises(SandboxFailed, match="its Pod was lost"):
            await waiting


@in_virtual_time
async def test_wait_exit_returns_the_exit_after_few_reads_if_no_verdict_arrives(monkeypatch):
    plane = JobPlane(monkeypatch)
    async with plane.client() as client:
        waiting = await begin_waiting(client, seconds=14)

        assert (await asyncio.wait_for(waiting, 2)).code == 0

    assert plane.requests["get pod"] + plane.requests["get"] < 15


@pytest.mark.parametrize("verb", ["list", "watch"])
@in_virtual_time
async def test_wait_exit_gets_the_verdict_without_the_permission_to_watch(monkeypatch, verb):
    plane = JobPlane(monkeypatch)
    plane.forbidden = {verb}
    async with plane.client() as client:
        waiting = await begin_waiting(client)

        plane.report(ended("Failed"))

        with pytest.raises(SandboxFailed, match="the details"):
            await asyncio.wait_for(waiting, 1.5)


@in_virtual_time
async def test_concurrent_waits_on_one_object_all_see_its_end(monkeypatch):
    plane = JobPlane(monkeypatch)
    async with plane.client() as client:
        job = await client.create(**FIELDS)
        waits = asyncio.gather(job.wait("finished"), job.wait("finished"), job.wait_exit())
        await asyncio.sleep(5)

        plane.report(SUCCEEDED)

        await asyncio.wait_for(waits, 0.5)

    assert job.phase == "Succeeded"
