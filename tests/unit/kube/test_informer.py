"""Tests how the informer lists, watches and decodes objects."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from sandberth.kube.api.client import Client
from tests.support.scripted_server import ScriptedServer, line, scripted_server, status
from tests.unit.kube.informer_harness import (
    FakeObject,
    a_bookmark,
    a_list,
    a_pod,
    running_informer,
    until,
)


@pytest.fixture
async def server() -> AsyncIterator[ScriptedServer]:
    async with scripted_server() as script:
        yield script


@pytest.fixture
async def client(server: ScriptedServer) -> AsyncIterator[Client]:
    async with Client(server.access) as opened:
        yield opened


async def test_informer_lists_and_then_watches_from_the_resource_version_of_the_list(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(a_list(a_pod("a", 1), version=10))
    server.watch(line("ADDED", a_pod("b", 11)), line("MODIFIED", a_pod("a", 12)), line("DELETED", a_pod("b", 13)))

    async with running_informer(server, client) as running:
        await running.informer.synced()
        await running.until_notified("+a", "+b", "~a", "-b")

    watch = server.queries(watch=True)[0]
    assert watch["resourceVersion"] == "10"
    assert watch["allowWatchBookmarks"] == "true"
    assert 240 <= int(watch["timeoutSeconds"]) <= 300
    assert "resourceVersion" not in server.queries(watch=False)[0]


async def test_informer_reads_all_pages_of_a_list_before_it_is_synced(server: ScriptedServer, client: Client) -> None:
    server.answer(a_list(a_pod("a", 1), a_pod("b", 2), version=10, more="page 2"))
    server.answer(a_list(a_pod("c", 3), version=10))

    async with running_informer(server, client) as running:
        await running.informer.synced()

    assert running.notifications == ["+a", "+b", "+c"]
    assert [query.get("continue") for query in server.queries(watch=False)] == [None, "page 2"]
    assert {query["limit"] for query in server.queries(watch=False)} == {"2"}
    assert running.informer.lists == 1


async def test_informer_restarts_the_list_when_the_continue_token_expires(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(a_list(a_pod("a", 1), version=10, more="page 2"))
    server.answer(status(410, "Expired"), status=410)
    server.answer(a_list(a_pod("b", 15), version=20))

    async with running_informer(server, client) as running:
        await running.informer.synced()

    assert running.notifications == ["+b"]
    assert [query.get("continue") for query in server.queries(watch=False)] == [None, "page 2", None]


async def test_informer_syncs_on_an_empty_list(server: ScriptedServer, client: Client) -> None:
    server.answer({"metadata": {"resourceVersion": "7"}, "items": None})

    async with running_informer(server, client) as running:
        await running.informer.synced()

    assert running.store.resource_version == 7


async def test_informer_resumes_the_watch_from_the_last_bookmark(server: ScriptedServer, client: Client) -> None:
    server.answer(a_list(version=10))
    server.watch(a_bookmark(50))
    server.watch(line("ADDED", a_pod("a", 51)), then="hang")

    async with running_informer(server, client) as running:
        await running.until_notified("+a")

    assert [query["resourceVersion"] for query in server.queries(watch=True)] == ["10", "50"]
    assert running.store.resource_version == 51
    assert running.informer.lists == 1


async def test_informer_reports_a_deletion_that_happened_during_a_paged_list(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(a_list(a_pod("a", 1), a_pod("b", 2), version=10))
    server.watch(line("ERROR", status(410, "Expired")))
    server.answer(a_list(a_pod("a", 1), version=20, more="page 2")).answer(a_list(a_pod("b", 2), version=20))
    server.watch(line("DELETED", a_pod("a", 21)), then="hang")

    async with running_informer(server, client) as running:
        await running.until_notified("+a", "+b", "-a")


async def test_last_state_comes_from_the_event_of_a_deletion_and_never_from_the_cache(server, client):
    server.answer(a_list(a_pod("watched", 1, "cached"), a_pod("relisted", 2, "cached"), version=10))
    server.watch(line("DELETED", a_pod("watched", 12, "last")), line("ERROR", status(410, "Expired")))
    server.answer(a_list(a_pod("unreadable", 15), version=20))
    server.watch(line("DELETED", a_pod("unreadable", 21, 666)), then="hang")
    last_states = []

    async with running_informer(server, client) as running:
        running.store.last_state_listener = last_states.append
        await running.until_notified("+watched", "+relisted", "-watched", "-relisted", "+unreadable", "-unreadable")

    assert [(each.name, each.value) for each in last_states] == [("watched", "last")]


async def test_informer_reads_a_watch_event_of_two_megabytes(server: ScriptedServer, client: Client) -> None:
    server.answer(a_list(version=10))
    server.watch(line("ADDED", a_pod("a", 11, "x" * 2_000_000)), line("ADDED", a_pod("b", 12)), then="hang")

    async with running_informer(server, client) as running:
        await running.until_notified("+a", "+b")

    found = running.store.get("uid-a")
    assert found is not None
    assert len(found.value) == 2_000_000


async def test_informer_skips_an_undecodable_object_and_logs_it_once(
    server: ScriptedServer, client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    server.answer(a_list(a_pod("bad", 1, 666), a_pod("a", 2), version=10))
    server.watch(line("MODIFIED", a_pod("bad", 11, 667)), line("ADDED", a_pod("b", 12)), then="hang")

    async with running_informer(server, client) as running:
        await running.until_notified("+a", "+b")

    assert running.informer.undecodable == 2
    assert [record.message for record in caplog.records if "team/bad" in record.message] == [
        "An object of /api/v1/pods cannot be read and is left out: team/bad: value"
    ]


async def test_informer_does_not_decode_an_event_whose_version_is_already_cached(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(a_list(version=10))
    server.watch(line("MODIFIED", a_pod("a", 12, 666)), line("ADDED", a_pod("b", 13)), then="hang")

    async with running_informer(server, client) as running:
        running.store.observe(FakeObject("uid-a", "team", "a", 12, "the answer to a write"), in_stream=False)
        await running.until_notified("+a", "+b")

    assert running.informer.undecodable == 0, "the event was an echo"
    assert running.store.resource_version == 13


async def test_informer_keeps_a_cached_object_that_becomes_undecodable_until_it_is_deleted(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(a_list(a_pod("a", 1), version=10))
    server.watch(line("MODIFIED", a_pod("a", 11, 666)), line("ERROR", status(410, "Expired")))
    server.answer(a_list(a_pod("a", 11, 666), version=20))
    server.watch(line("DELETED", a_pod("a", 21, 666)), line("ADDED", a_pod("b", 22)), then="hang")

    async with running_informer(server, client) as running:
        await running.until_notified("+a", "-a", "+b")

    assert running.informer.lists == 2


async def test_cancelled_informer_leaves_no_task_running(server: ScriptedServer, client: Client) -> None:
    server.answer(a_list(version=10))
    server.watch(a_bookmark(11), then="hang")

    async with running_informer(server, client) as running:
        before = asyncio.all_tasks()
        await running.until_version(11)

    await until(lambda: not {task for task in asyncio.all_tasks() - before if "informer" in repr(task)})
