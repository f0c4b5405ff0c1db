"""Tests what the items of `map` reserve, and how they wait for room. The real operator places them, in virtual time."""

import asyncio
import json
import os
from contextlib import asynccontextmanager
from copy import deepcopy

import pytest

from sandberth import Client, InvalidSandbox, SandboxNotPlaced
from sandberth.client import leftovers
from sandberth.client.batchstarts import BatchStarts
from sandberth.client.fields import batch_fields
from sandberth.client.longwaits import LOG
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.kubeconfig import ClusterAccess
from tests.support.virtualcluster import virtual_cluster
from tests.support.virtualtime import in_virtual_time
from tests.unit.client.virtual_plane import VirtualPlane, now, refusal

FULL_COUNT = "exceeded quota: few, requested: count/sandboxes=1, used: count/sandboxes=2, limited: count/sandboxes=2"
POD_SPEC = {"containers": [{"name": "main", "image": "i", "resources": {"requests": {"cpu": "1", "memory": "1Gi"}}}]}


class OperatedPlane(VirtualPlane):
    """Keeps the client's Sandboxes in a virtual cluster."""

    def __init__(self, monkeypatch, cluster):
        super().__init__(monkeypatch)
        self.cluster = cluster
        self.max_sandboxes = None
        self._events = []
        self._changed = asyncio.Event()
        cluster.api.watchers.append(self._record)

    def _record(self, path, body, deleted):
        if "/sandboxes/" in path:
            event = {"type": "DELETED" if deleted else "MODIFIED", "object": body}
            self._events.append((int(body["metadata"]["resourceVersion"]), json.dumps(event).encode()))
            self._changed.set()

    def stored(self):
        return [body for path, body in self.cluster.api.objects.items() if "/sandboxes/" in path]

    async def post(self, path, body, _params):
        await self._serve("create")
        if len(self.stored()) == self.max_sandboxes:
            raise ApiError(403, "Forbidden", FULL_COUNT)
        return self.cluster.api.store(f"{path}/{body['metadata']['name']}", deepcopy(body))

    async def patch(self, path, body, **_):
        sandbox = await self.get(path)
        sandbox["spec"]["lifetime"] |= body["spec"]["lifetime"]
        sandbox["metadata"]["generation"] += 1
        return self.cluster.api.store(path, sandbox)

    async def delete(self, path, **_):
        await self._serve("delete")
        self.cluster.api.remove(path)

    async def get(self, path):
        await self._serve("get")
        if path not in self.cluster.api.objects:
            raise refusal(404, "NotFound", name=path.rpartition("/")[2])
        return deepcopy(self.cluster.api.objects[path])

    async def list(self, _path, _params, **_):
        await self._serve("list")
        metadata = {"resourceVersion": self.cluster.api.next_version()}
        return json.dumps({"metadata": metadata, "items": self.stored()}).encode()

    async def watch_lines(self, _path, params):
        position = sum(version <= int(params["resourceVersion"]) for version, _ in self._events)
        while True:
            while position == len(self._events):
                self._changed.clear()
                await self._changed.wait()
            yield self._events[position][1]
            position += 1


@pytest.fixture(autouse=True)
def warnings_shown(caplog):
    caplog.set_level("WARNING", LOG.name)  # A command that another test has run in this process turns them off.


@asynccontextmanager
async def room_for_two(monkeypatch):
    async with virtual_cluster() as cluster:
        cluster.add_node("node", cpu="2")
        plane = OperatedPlane(monkeypatch, cluster)
        async with plane.client() as client:
            yield plane, client


class Work:
    def __init__(self, seconds):
        self.most_at_once = 0
        self._seconds = seconds
        self._running = 0

    async def __call__(self, _sandbox, item):
        self._running += 1
        self.most_at_once = max(self.most_at_once, self._running)
        await asyncio.sleep(self._seconds)
        self._running -= 1
        return item


@pytest.mark.parametrize(
    ("fields", "min_cpu"),
    [({}, "1"), ({"cpu": 0.5, "min_cpu": None}, 0.5), ({"min_cpu": 0}, 0), ({"template": {}, "cpu": 2}, None)],
)
def test_item_reserves_its_cpu_unless_it_has_a_template_or_a_floor_of_its_own(fields, min_cpu):
    assert batch_fields(None, fields).get("min_cpu") == min_cpu


@pytest.mark.parametrize("template", [POD_SPEC, {"spec": POD_SPEC}], ids=["pod spec", "pod template"])
@in_virtual_time
async def test_batch_takes_a_template_in_either_form(monkeypatch, template):
    async with room_for_two(monkeypatch) as (_, client):
        assert await client.map(Work(seconds=1), range(3), template=template) == [0, 1, 2]


@in_virtual_time
async def test_batch_names_a_template_of_the_wrong_type(monkeypatch):
    async with room_for_two(monkeypatch) as (_, client):
        with pytest.raises(InvalidSandbox, match="template"):
            await client.map(Work(seconds=1), [0], template="pod.yaml")


@pytest.mark.slow
@pytest.mark.parametrize("batch_count", [1, 2])
@in_virtual_time
async def test_batches_of_half_an_hour_finish_on_room_for_two_with_one_warning_each(monkeypatch, caplog, batch_count):
    work = Work(seconds=180)
    async with room_for_two(monkeypatch) as (plane, client):
        results = await asyncio.gather(*(client.map(work, range(20), "i") for _ in range(batch_count)))

        assert results == [list(range(20))] * batch_count
        assert work.most_at_once == 2
        assert not plane.stored()
    assert len(caplog.messages) == batch_count
    assert all(each.endswith("pass min_cpu=0 to share it") for each in caplog.messages)


@in_virtual_time
async def test_batch_that_shares_its_cpu_runs_four_times_as_many_and_uses_a_pool_without_a_floor(monkeypatch):
    async def is_warm(sandbox, _item):
        return sandbox.pod_name != sandbox.name

    work = Work(seconds=10)
    async with room_for_two(monkeypatch) as (plane, client):
        await client.map(work, range(10), "i", min_cpu=0)
        plane.cluster.add_pool("default", {"image": "i", "resources": {"cpu": 1, "memory": "512Mi"}}, 1, "OnClaim")
        await asyncio.sleep(60)

        assert await client.map(is_warm, [0], "i", min_cpu=0) == [True]
    assert work.most_at_once == 8


@pytest.mark.parametrize(
    ("options", "seconds", "cause"),
    [
        ({"timeout": 42}, 42, "InsufficientCpu"),
        ({"cpu": 4}, 300, "large enough"),
        ({"node_selector": {"no": "such"}}, 300, "NodeSelectorMismatch"),
    ],
    ids=["explicit timeout", "too large", "no suitable node"],
)
@in_virtual_time
async def test_item_fails_at_its_timeout_or_if_it_can_never_fit(monkeypatch, caplog, options, seconds, cause):
    async with room_for_two(monkeypatch) as (plane, client):
        plane.cluster.add_other_pod("node", cpu="2")
        await asyncio.sleep(1)
        began_at = now()

        with pytest.raises(SandboxNotPlaced, match=f"has no node after {seconds} s.*{cause}"):
            await client.map(Work(seconds=1), range(3), "i", **options)

        assert now() - began_at == pytest.approx(seconds, abs=1)
        assert not plane.stored()
    (warning,) = caplog.messages
    assert cause in warning
    assert "leftover" not in warning


@pytest.mark.parametrize("kind", ["pods", "sandboxes"])
@pytest.mark.parametrize(("seconds", "failures"), [(None, 0), (100, 1)])
@in_virtual_time
async def test_item_waits_for_quota_unless_its_timeout_ends(monkeypatch, caplog, kind, seconds, failures):
    async with room_for_two(monkeypatch) as (plane, client):
        if kind == "pods":
            plane.cluster.api.quotas["default"] = 2
        else:
            plane.max_sandboxes = 2

        results = await client.map(Work(400), range(3), "i", cpu=0.1, timeout=seconds, return_exceptions=True)

    assert [each.reason for each in results if isinstance(each, Exception)] == ["QuotaExceeded"] * failures
    (warning,) = caplog.messages
    assert warning.endswith("add nodes or quota")


@pytest.mark.parametrize(
    ("process", "is_blamed"),
    [
        (f"{leftovers._this_host()}.999999999.abc", True),
        ("sandberth.elsewhere.1.abc", True),
        (f"{leftovers._this_host()}.{os.getppid()}.abc", False),
        ("Helm", False),
    ],
    ids=["ended", "other machine", "running", "no client"],
)
@in_virtual_time
async def test_warning_blames_leftovers_only_if_there_may_be_any(monkeypatch, caplog, process, is_blamed):
    async with room_for_two(monkeypatch) as (_, client):
        await client.create(image="i", cpu=1, min_cpu=1, memory="1Gi", labels={leftovers._LABEL: process})

        await client.map(Work(seconds=60), range(2), "i")

    (warning,) = caplog.messages
    assert ("leftover" in warning) is is_blamed
    assert ("min_cpu=0" in warning) is not is_blamed


@in_virtual_time
async def test_batches_inside_a_batch_that_holds_all_room_say_so_once(monkeypatch, caplog):
    async with room_for_two(monkeypatch) as (_, client):
        outer = asyncio.create_task(client.map(lambda *_: client.map(Work(1), range(2), "i"), range(2), "i"))
        await asyncio.sleep(400)
        outer.cancel()
        await asyncio.wait([outer])

    (warning,) = caplog.messages
    assert "runs inside another" in warning


def test_blocking_batch_inside_a_batch_says_so_and_a_later_one_does_not(monkeypatch, caplog, refusing_url):
    @asynccontextmanager
    async def open_after_long_wait(starts, image):
        await starts.note_long_wait(image)
        yield image

    monkeypatch.setattr(BatchStarts, "open", open_after_long_wait)
    monkeypatch.setattr(BatchStarts, "_has_leftovers", lambda _: asyncio.sleep(0, False))
    with Client(access=ClusterAccess(refusing_url)) as client:
        client.map(lambda *_: client.map(max, ["item"], "inner"), [0], "outer")
        client.map(max, ["item"], "later")

    assert ["runs inside another" in each for each in caplog.messages] == [False, True, False]
