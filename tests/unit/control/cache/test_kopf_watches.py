"""Tests where the real kopf's watches start, and when the operator lists for them."""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import Mock

import kopf
import pytest

from sandberth.control.cache import kopfrunner
from sandberth.control.settings import Settings
from sandberth.kube.api.restores import WentBack
from tests.support.scripted_server import document, line, scripted_server, status, stream

EXPIRED = line("ERROR", status(410, "Expired"))
NODE = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "one", "uid": "one", "resourceVersion": "15"}}
CLUSTER_SCOPED = {"singularName": "", "namespaced": False, "verbs": ["list", "watch", "patch"]}
RESOURCES = [
    {"name": "nodes", "kind": "Node", **CLUSTER_SCOPED},
    {"name": "namespaces", "kind": "Namespace", **CLUSTER_SCOPED},  # kopf watches nothing until it has found these.
]
# This one response serves all of kopf's discovery requests.
DISCOVERY = {"versions": ["v1"], "groups": [], "resources": RESOURCES}


class FakeResync:
    """Has listed the Nodes at version 10. Each further list adds 10, and ends only while `may_finish` is set."""

    def __init__(self):
        self.listed_versions = {"nodes": 10}
        self.lists = asyncio.Queue()  # The task of each list.
        self.may_finish = asyncio.Event()
        self.may_finish.set()
        self.error = None

    async def relist(self, resource):
        self.lists.put_nowait(asyncio.current_task())
        await self.may_finish.wait()
        if self.error:
            raise self.error
        self.listed_versions[resource] += 10


@pytest.fixture
async def server():
    async with scripted_server() as script:
        for _ in range(10):
            script.answer(DISCOVERY)
        yield script


@pytest.fixture
def resync():
    return FakeResync()


@asynccontextmanager
async def watching_nodes(server, resync):
    """Run kopf, and yield its task and a queue of the Nodes that its handler gets."""
    delivered = asyncio.Queue()

    def register(registry):
        @kopf.on.event("", "v1", "nodes", registry=registry)
        async def handle(event, **_):
            delivered.put_nowait(event["object"])

    task = asyncio.create_task(kopfrunner.run([register], server.access, Settings(), resync, started=Mock()))
    try:
        async with asyncio.timeout(60):
            yield task, delivered
    finally:
        task.cancel()
        await asyncio.wait([task])


def watched_versions(server):
    return [int(query["resourceVersion"]) for query in server.queries(watch=True)]


async def test_kopf_neither_lists_nor_asks_for_initial_events(server, resync):
    server.watch(line("ADDED", NODE), then="hang")

    async with watching_nodes(server, resync) as (_, delivered):
        assert await delivered.get() == NODE

    (request,) = (request for request in server.seen if request.path == "/api/v1/nodes")
    assert request.query.keys() == {"watch", "allowWatchBookmarks", "timeoutSeconds", "resourceVersion"}
    assert request.query["resourceVersion"] == "10"
    assert resync.lists.empty()


async def test_kopf_leaves_no_task_behind_if_it_is_stopped_in_a_burst_of_events(server, resync):
    nodes = [NODE | {"metadata": NODE["metadata"] | {"uid": str(number)}} for number in range(30)]
    server.watch(b"".join(line("ADDED", node) for node in nodes), then="hang")

    async with watching_nodes(server, resync) as (_, delivered):
        await delivered.get()

    (kopf_folder,) = kopf.__path__
    assert [task for task in asyncio.all_tasks() if kopf_folder in repr(task)] == []


@pytest.mark.parametrize(
    "broken",
    [
        lambda server: stream(server, then="end"),
        lambda server: stream(server, then="reset"),
        lambda _: document(b""),
        lambda _: document(status(503, "ServiceUnavailable"), status=503),
    ],
    ids=["closed", "reset", "no-body", "refused"],
)
async def test_watch_that_breaks_before_its_first_event_needs_no_new_list(server, resync, broken):
    server.watches.append(broken(server))
    server.watch(line("ADDED", NODE), then="hang")

    async with watching_nodes(server, resync) as (_, delivered):
        await delivered.get()

    assert watched_versions(server) == [10, 10]


@pytest.mark.parametrize(
    ("watches", "versions"),
    [
        ([EXPIRED], [10, 20]),
        ([EXPIRED, EXPIRED], [10, 20, 30]),
        ([EXPIRED, b""], [10, 20, 20]),
        ([line("BOOKMARK", NODE)], [10, 15]),
        ([line("BOOKMARK", NODE), EXPIRED], [10, 15, 20]),
    ],
    ids=["expired", "expired-twice", "expired-then-closed", "continued", "continued-then-expired"],
)
async def test_operator_lists_once_for_each_expired_watch(server, resync, watches, versions):
    for content in watches:
        server.watch(content)
    server.watch(line("ADDED", NODE), then="hang")

    async with watching_nodes(server, resync) as (_, delivered):
        await delivered.get()

    assert watched_versions(server) == versions


@pytest.mark.slow
async def test_list_that_outlasts_the_inactivity_timeout_goes_on(server, resync, monkeypatch, caplog):
    monkeypatch.setattr(kopfrunner, "IDLE_SECONDS", 1.0)
    caplog.set_level("DEBUG", "kopf")
    resync.may_finish.clear()
    for _ in range(10):  # On a busy machine, kopf may give up on a watch before it has read the response.
        server.watch(EXPIRED)

    async with watching_nodes(server, resync):
        await resync.lists.get()
        caplog.clear()
        while caplog.text.count("is inactive") < 2:  # noqa: ASYNC110 - There is no event to wait for.
            await asyncio.sleep(0.01)
        assert resync.lists.empty()
        requests = len(server.seen)
        resync.may_finish.set()
        await server.until_seen(requests + 1)

    assert 20 in watched_versions(server)


async def test_list_ends_together_with_kopf(server, resync):
    resync.may_finish.clear()
    server.watch(EXPIRED)

    async with watching_nodes(server, resync):
        listing = await resync.lists.get()

    assert listing.cancelled()


async def test_restore_that_a_new_list_reveals_ends_kopf(server, resync):
    resync.error = WentBack("from version 20 to 5 of nodes")
    server.watch(EXPIRED)

    async with watching_nodes(server, resync) as (task, _):
        with pytest.raises(WentBack):
            await task
