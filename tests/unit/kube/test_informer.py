"""Tests against a scripted server that the informer recovers from every fault and reports missed deletions."""

import asyncio
import json
import logging
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from random import Random
from typing import Any

import pytest
from aiohttp import web

from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.informer import Informer, WentBack
from sandberth.kube.api.store import Store
from tests.scripted_server import ScriptedServer, document, line, scripted_server, status, stream

PATH = "/api/v1/pods"
DEADLINE_SECONDS = 60.0
_LOOK_SECONDS = 0.001


@dataclass(frozen=True)
class FakeObject:
    """A minimal object with metadata and one value, which the informer under test decodes."""

    uid: str
    namespace: str
    name: str
    resource_version: int
    value: str


def a_pod(name: str, version: int, value: Any = "") -> dict[str, Any]:
    metadata = {"uid": f"uid-{name}", "namespace": "team", "name": name, "resourceVersion": str(version)}
    return {"metadata": metadata, "value": value}


def a_list(*items: dict[str, Any], version: int, more: str = "") -> dict[str, Any]:
    metadata = {"resourceVersion": str(version)} | ({"continue": more} if more else {})
    return {"kind": "PodList", "metadata": metadata, "items": list(items)}


def a_bookmark(version: int) -> bytes:
    return line("BOOKMARK", {"metadata": {"resourceVersion": str(version)}})


def decode(content: bytes) -> FakeObject:
    item = json.loads(content)
    metadata = item["metadata"]
    if not isinstance(item["value"], str):
        raise TypeError("value")
    return FakeObject(
        metadata["uid"], metadata["namespace"], metadata["name"], int(metadata["resourceVersion"]), item["value"]
    )


class Follower:
    """Holds a running informer and its server, and records the notifications of its store."""

    def __init__(self, server: ScriptedServer, informer: Informer[FakeObject]) -> None:
        self.server = server
        self.informer = informer
        self.store = informer.store
        self.told: list[str] = []
        self._changed = asyncio.Event()
        self.store.subscribe(self._listen)

    def _listen(self, old: FakeObject | None, new: FakeObject | None) -> None:
        sign = "+" if old is None else "-" if new is None else "~"
        thing = new or old
        assert thing is not None
        self.told.append(f"{sign}{thing.name}")
        self._changed.set()

    async def until_told(self, *expected: str) -> None:
        async with asyncio.timeout(DEADLINE_SECONDS):
            while len(self.told) < len(expected):
                self._changed.clear()
                await self._changed.wait()
        assert self.told == list(expected)

    async def until_passed(self, version: int) -> None:
        await until(lambda: self.store.resource_version >= version)


@pytest.fixture
def pauses(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Skip the informer's backoff sleeps, and return a list that records their durations."""
    noted: list[float] = []
    sleep = asyncio.sleep

    async def note(seconds: float) -> None:
        # Record only the informer's backoff sleeps, which are longer than the sleeps of the test's polling loops.
        if seconds > _LOOK_SECONDS:
            noted.append(seconds)
        await sleep(0)

    monkeypatch.setattr("sandberth.kube.api.informer.asyncio.sleep", note)
    return noted


async def until(claim: Callable[[], bool]) -> None:
    """Wait until the given function returns true."""
    async with asyncio.timeout(DEADLINE_SECONDS):
        while not claim():  # noqa: ASYNC110 - There is no event to wait for.
            await asyncio.sleep(_LOOK_SECONDS)


@asynccontextmanager
async def following(
    server: ScriptedServer,
    access_client: Client,
    *,
    idle_seconds: float = DEADLINE_SECONDS,
    # The default clock stands still, so that a slow machine cannot change how long a watch seems to last.
    clock: Callable[[], float] = lambda: 0.0,
) -> AsyncIterator[Follower]:
    informer = Informer(
        access_client,
        PATH,
        Store[FakeObject](),
        decode,
        rng=Random(0),
        page_size=2,
        idle_seconds=idle_seconds,
        clock=clock,
    )
    follower = Follower(server, informer)
    task = asyncio.create_task(informer.run())
    try:
        yield follower
        assert not task.done()
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task
        assert task.cancelled()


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

    async with following(server, client) as follower:
        await follower.informer.synced()
        await follower.until_told("+a", "+b", "~a", "-b")

    watch = server.queries(watch=True)[0]
    assert watch["resourceVersion"] == "10"
    assert watch["allowWatchBookmarks"] == "true"
    assert 240 <= int(watch["timeoutSeconds"]) <= 300
    assert "resourceVersion" not in server.queries(watch=False)[0]


async def test_informer_reads_all_pages_of_a_list_before_it_is_synced(server: ScriptedServer, client: Client) -> None:
    server.answer(a_list(a_pod("a", 1), a_pod("b", 2), version=10, more="page 2"))
    server.answer(a_list(a_pod("c", 3), version=10))

    async with following(server, client) as follower:
        await follower.informer.synced()

    assert follower.told == ["+a", "+b", "+c"]
    assert [query.get("continue") for query in server.queries(watch=False)] == [None, "page 2"]
    assert {query["limit"] for query in server.queries(watch=False)} == {"2"}
    assert follower.informer.lists == 1


async def test_informer_restarts_the_list_when_the_continue_token_expires(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(a_list(a_pod("a", 1), version=10, more="page 2"))
    server.answer(status(410, "Expired"), status=410)
    server.answer(a_list(a_pod("b", 15), version=20))

    async with following(server, client) as follower:
        await follower.informer.synced()

    assert follower.told == ["+b"]
    assert [query.get("continue") for query in server.queries(watch=False)] == [None, "page 2", None]


async def test_informer_syncs_on_an_empty_list(server: ScriptedServer, client: Client) -> None:
    server.answer({"metadata": {"resourceVersion": "7"}, "items": None})

    async with following(server, client) as follower:
        await follower.informer.synced()

    assert follower.store.resource_version == 7


async def test_informer_resumes_the_watch_from_the_last_bookmark(server: ScriptedServer, client: Client) -> None:
    server.answer(a_list(version=10))
    server.watch(a_bookmark(50))
    server.watch(line("ADDED", a_pod("a", 51)), then="hang")

    async with following(server, client) as follower:
        await follower.until_told("+a")

    assert [query["resourceVersion"] for query in server.queries(watch=True)] == ["10", "50"]
    assert follower.store.resource_version == 51
    assert follower.informer.lists == 1


@pytest.mark.parametrize("how", ["in the stream", "as an answer", "error 500 in the stream"])
async def test_informer_relists_after_a_watch_error_and_reports_missed_deletions(
    server: ScriptedServer, client: Client, how: str
) -> None:
    server.answer(a_list(a_pod("a", 1), a_pod("b", 2), version=10))
    if how == "as an answer":
        server.watches.append(document(status(410, "Expired"), status=410))
    else:
        failure = status(410, "Expired") if how == "in the stream" else status(500, "InternalError")
        server.watch(line("ERROR", failure), then="hang")
    server.answer(a_list(a_pod("b", 2), a_pod("c", 15), version=20))

    async with following(server, client) as follower:
        await follower.until_told("+a", "+b", "-a", "+c")
        await server.until_seen(4)

    assert server.queries(watch=True)[-1]["resourceVersion"] == "20"


async def test_informer_reports_a_deletion_that_happened_during_a_paged_list(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(a_list(a_pod("a", 1), a_pod("b", 2), version=10))
    server.watch(line("ERROR", status(410, "Expired")))
    server.answer(a_list(a_pod("a", 1), version=20, more="page 2")).answer(a_list(a_pod("b", 2), version=20))
    server.watch(line("DELETED", a_pod("a", 21)), then="hang")

    async with following(server, client) as follower:
        await follower.until_told("+a", "+b", "-a")


async def test_informer_resumes_from_the_last_complete_event_after_a_connection_reset(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(a_list(version=10))
    server.watch(line("ADDED", a_pod("a", 11)), line("ADDED", a_pod("b", 12))[:40], then="reset")
    server.watch(line("ADDED", a_pod("b", 12)), then="hang")

    async with following(server, client) as follower:
        await follower.until_told("+a", "+b")

    assert [query["resourceVersion"] for query in server.queries(watch=True)] == ["10", "11"]
    assert follower.informer.lists == 1


async def test_informer_reopens_a_watch_that_stays_idle_too_long(server: ScriptedServer, client: Client) -> None:
    server.answer(a_list(version=10)).answer(a_list(version=10))
    server.watch(then="hang")
    server.watch(line("ADDED", a_pod("a", 11)), then="hang")

    async with following(server, client, idle_seconds=0.2, clock=time.monotonic) as follower:
        await server.until_seen(3)
        # Raise the idle timeout, so that the reopened watch does not time out too on a slow machine.
        follower.informer._idle_seconds = DEADLINE_SECONDS
        await follower.until_told("+a")

    assert [query["resourceVersion"] for query in server.queries(watch=True)][:2] == ["10", "10"]


def logged_warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


async def test_informer_relists_without_a_warning_if_its_watch_times_out_with_no_events(
    server: ScriptedServer, client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    server.answer(a_list(version=10)).answer(a_list(a_pod("missed", 11), version=11))

    async with following(server, client, idle_seconds=0.5, clock=time.monotonic) as follower:
        await server.until_seen(2)
        # Only the first watch should time out, so give later watches a long idle timeout.
        follower.informer._idle_seconds = DEADLINE_SECONDS
        await follower.until_told("+missed")

    assert (logged_warnings(caplog), follower.informer.errors) == ([], 0)


async def test_informer_logs_a_warning_if_relisting_fails_after_a_watch_timed_out(
    server: ScriptedServer, client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    server.answer(a_list(version=10)).answer(status(500, "InternalError", "etcd is down"), status=500)

    async with following(server, client, idle_seconds=0.5, clock=time.monotonic) as follower:
        await until(lambda: follower.informer.errors >= 2)

    [warning] = logged_warnings(caplog)
    assert "etcd is down" in warning


async def test_informer_retries_list_and_watch_after_server_errors(server: ScriptedServer, client: Client) -> None:
    for _ in range(2):
        server.answer(status(500, "InternalError"), status=500)
    server.answer(a_list(version=10))
    server.watches.append(document(status(503, "ServiceUnavailable"), status=503))
    server.watch(line("ADDED", a_pod("a", 11)), then="hang")

    async with following(server, client) as follower:
        assert not follower.informer.is_synced
        await follower.until_told("+a")

    assert follower.informer.errors == 3
    assert follower.informer.lists == 1


async def test_informer_relists_after_a_forbidden_watch(server: ScriptedServer, client: Client) -> None:
    server.answer(a_list(version=10)).answer(a_list(a_pod("a", 11), version=12))
    server.watches.append(document(status(403, "Forbidden"), status=403))

    async with following(server, client) as follower:
        await follower.until_told("+a")


async def test_informer_relists_after_a_watch_event_that_is_not_json(server: ScriptedServer, client: Client) -> None:
    server.answer(a_list(a_pod("a", 1), version=10))
    server.watch(b'{"type": garbage}\n', then="hang")
    server.answer(a_list(version=20))

    async with following(server, client) as follower:
        await follower.until_told("+a", "-a")


async def test_informer_reads_a_watch_event_of_two_megabytes(server: ScriptedServer, client: Client) -> None:
    server.answer(a_list(version=10))
    server.watch(line("ADDED", a_pod("a", 11, "x" * 2_000_000)), line("ADDED", a_pod("b", 12)), then="hang")

    async with following(server, client) as follower:
        await follower.until_told("+a", "+b")

    found = follower.store.get("uid-a")
    assert found is not None
    assert len(found.value) == 2_000_000


async def test_informer_skips_an_undecodable_object_and_logs_it_once(
    server: ScriptedServer, client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    server.answer(a_list(a_pod("bad", 1, 666), a_pod("a", 2), version=10))
    server.watch(line("MODIFIED", a_pod("bad", 11, 667)), line("ADDED", a_pod("b", 12)), then="hang")

    async with following(server, client) as follower:
        await follower.until_told("+a", "+b")

    assert follower.informer.undecodable == 2
    assert [record.message for record in caplog.records if "team/bad" in record.message] == [
        "An object of /api/v1/pods cannot be read and is left out: team/bad: value"
    ]


async def test_informer_does_not_decode_an_event_whose_version_is_already_cached(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(a_list(version=10))
    server.watch(line("MODIFIED", a_pod("a", 12, 666)), line("ADDED", a_pod("b", 13)), then="hang")

    async with following(server, client) as follower:
        follower.store.observe(FakeObject("uid-a", "team", "a", 12, "the answer to a write"), in_stream=False)
        await follower.until_told("+a", "+b")

    assert follower.informer.undecodable == 0, "the event was an echo"
    assert follower.store.resource_version == 13


async def test_informer_reports_a_missing_crd_until_the_list_succeeds(server: ScriptedServer, client: Client) -> None:
    server.answer(status(404, "NotFound"), status=404)
    server.answer(status(500, "InternalError"), status=500)
    server.answer(a_list(version=10))

    async with following(server, client) as follower:
        informer = follower.informer
        await until(lambda: informer.is_unserved)
        assert informer.obstacle == f"{PATH} cannot be read: it is not served: are the CRDs installed?"
        await until(lambda: informer.obstacle is not None and not informer.is_unserved)
        assert "InternalError" in (informer.obstacle or "")
        await until(lambda: informer.is_synced)

    assert informer.obstacle is None


async def test_informer_keeps_a_cached_object_that_becomes_undecodable_until_it_is_deleted(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(a_list(a_pod("a", 1), version=10))
    server.watch(line("MODIFIED", a_pod("a", 11, 666)), line("ERROR", status(410, "Expired")))
    server.answer(a_list(a_pod("a", 11, 666), version=20))
    server.watch(line("DELETED", a_pod("a", 21, 666)), line("ADDED", a_pod("b", 22)), then="hang")

    async with following(server, client) as follower:
        await follower.until_told("+a", "-a", "+b")

    assert follower.informer.lists == 2


async def test_informer_counts_an_immediately_closed_watch_as_an_error_and_does_not_relist(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(a_list(version=10))
    for _ in range(3):
        server.watch()
    server.watch(a_bookmark(11), then="hang")

    async with following(server, client) as follower:
        await follower.until_passed(11)

    assert follower.informer.errors == 3
    assert follower.informer.lists == 1


@pytest.mark.parametrize("lists_anew", [True, False])
async def test_informer_backs_off_when_watches_close_after_a_single_event(
    server: ScriptedServer, client: Client, pauses: list[float], lists_anew: bool
) -> None:
    error = line("ERROR", status(410, "Expired")) if lists_anew else b""
    for version in range(10, 16):
        server.answer(a_list(version=version))
        server.watch(a_bookmark(version + 1) + error)
    server.answer(a_list(version=20))
    server.watch(line("ADDED", a_pod("a", 21)), then="hang")

    async with following(server, client) as follower:
        await follower.until_told("+a")

    assert len(pauses) == 6
    assert pauses[0] <= 0.1
    assert pauses[5] > 1.0
    assert follower.informer.lists == (7 if lists_anew else 1)


async def test_informer_does_not_back_off_when_watches_close_after_many_events(
    server: ScriptedServer, client: Client, pauses: list[float]
) -> None:
    server.answer(a_list(version=10))
    for start in range(10, 610, 100):
        server.watch(*(line("ADDED", a_pod(f"pod-{version}", version)) for version in range(start + 1, start + 101)))
    server.watch(line("ADDED", a_pod("last", 700)), then="hang")

    async with following(server, client) as follower:
        await follower.until_passed(700)

    assert len(pauses) == 6
    assert max(pauses) <= 0.1
    assert follower.informer.lists == 1
    assert follower.informer.errors == 0


async def test_slow_check_of_the_servers_resource_version_does_not_delay_the_informers_next_watch(
    server: ScriptedServer, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sandberth.kube.api.informer._ROLLBACK_CHECK_SECONDS", 2 * DEADLINE_SECONDS)

    async def newest_version(request: web.Request) -> web.StreamResponse:
        await follower.until_passed(200)
        return await document(a_list(version=200))(request)

    server.answer(a_list(version=10))
    server.watch(a_bookmark(11))
    server.requests.extend([newest_version, newest_version])
    server.watch(*(a_bookmark(version) for version in range(100, 160)))
    server.watch(a_bookmark(200), then="hang")

    async with following(server, client) as follower:
        await follower.until_passed(200)


@pytest.mark.parametrize("in_stream", [True, False])
async def test_informer_resets_its_backoff_when_the_server_responds_after_an_outage(
    server: ScriptedServer, client: Client, pauses: list[float], in_stream: bool
) -> None:
    server.answer(a_list(version=10))
    for _ in range(6):
        server.watch().answer(a_list(version=10))
    server.answer(a_list(a_pod("a", 11), version=20))
    if in_stream:
        server.watch(line("ERROR", status(410, "Expired")))
    else:
        server.watches.append(document(status(410, "Expired"), status=410))

    async with following(server, client) as follower:
        await follower.until_told("+a")

    assert pauses[5] > 1.0
    assert pauses[6] <= 0.1


@pytest.mark.parametrize("how", ["a list", "a watch that broke", "a watch that is silent", "catching up"])
async def test_informer_fails_when_the_resource_version_of_the_server_goes_backwards(
    server: ScriptedServer, client: Client, how: str
) -> None:
    server.answer(a_list(a_pod("a", 900), version=1000))
    if how == "a list":
        server.watches.append(document(status(403, "Forbidden"), status=403))
    elif how == "a watch that broke":
        server.watch(then="reset")
    # A cancelled list request also consumes a scripted response, so queue more responses than the test needs.
    for _ in range(20):
        server.answer(a_list(a_pod("a", 400), version=500))
    idle_seconds = 0.2 if "silent" in how else DEADLINE_SECONDS
    informer = Informer(client, PATH, Store[FakeObject](), decode, idle_seconds=idle_seconds)

    running = asyncio.create_task(informer.run())
    await informer.synced()
    if how == "catching up":
        with pytest.raises(WentBack):
            await informer.catch_up()
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
    else:
        with pytest.raises(WentBack, match="went back from version 1000 to 500"):
            await asyncio.wait_for(running, DEADLINE_SECONDS)

    assert [thing.resource_version for thing in informer.store] == [900]


async def test_informer_does_not_mistake_a_list_page_older_than_the_latest_watch_event_for_an_error(
    server: ScriptedServer, client: Client
) -> None:
    page_is_read = asyncio.Event()

    async def late_event(request: web.Request) -> web.StreamResponse:
        await page_is_read.wait()
        return await stream(server, line("ADDED", a_pod("a", 40)), then="hang")(request)

    async def last_page(request: web.Request) -> web.StreamResponse:
        page_is_read.set()
        await follower.until_passed(40)
        return await document(a_list(version=30))(request)

    server.answer(a_list(version=10))
    server.watches.append(late_event)
    async with following(server, client) as follower:
        await follower.until_passed(10)
        server.answer(a_list(version=30)).answer(a_list(version=30, more="page 2"))
        server.requests.append(last_page)

        await follower.informer.catch_up()

    assert follower.told == ["+a"]


async def test_informer_counts_an_error_response_as_contact_with_the_api_server(
    server: ScriptedServer, client: Client
) -> None:
    now = 100.0
    informer = Informer(client, PATH, Store[FakeObject](), decode, clock=lambda: now)
    server.answer(status(403, "Forbidden"), status=403)
    now = 150.0
    silent = informer.seconds_since_activity()

    task = asyncio.create_task(informer.run())
    await until(lambda: informer.errors == 1)
    answered = informer.seconds_since_activity()
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)

    assert (silent, answered) == (50.0, 0.0)


async def test_relist_resets_the_time_since_an_informer_last_heard_from_the_api_server(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(a_list(version=10))
    for _ in range(100):
        server.answer(a_list(version=10))

    async with following(server, client, idle_seconds=0.1, clock=time.monotonic) as follower:
        await until(lambda: follower.informer.lists >= 1)
        silent_at = time.monotonic()
        lists = follower.informer.lists
        await until(lambda: follower.informer.lists > lists)

        assert follower.informer.seconds_since_activity() < time.monotonic() - silent_at


async def test_cancelled_informer_leaves_no_task_running(server: ScriptedServer, client: Client) -> None:
    server.answer(a_list(version=10))
    server.watch(a_bookmark(11), then="hang")

    async with following(server, client) as follower:
        before = asyncio.all_tasks()
        await follower.until_passed(11)

    await until(lambda: not {task for task in asyncio.all_tasks() - before if "informer" in repr(task)})


async def test_refreshing_an_informer_cache_does_not_relist_if_the_watch_is_up_to_date(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(a_list(version=10)).watch(line("ADDED", a_pod("one", 20)), then="hang")
    async with following(server, client) as follower:
        await follower.until_passed(20)
        server.answer(a_list(version=20))

        await follower.informer.catch_up()

        assert follower.informer.lists == 1


async def test_refreshing_an_informer_cache_relists_if_the_watch_lags_behind_the_api_server(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(a_list(a_pod("goes", 5), version=10))
    async with following(server, client) as follower:
        await follower.until_told("+goes")
        server.answer(a_list(version=30)).answer(a_list(a_pod("new", 25), version=30))

        await follower.informer.catch_up()

        assert follower.told == ["+goes", "-goes", "+new"]
        assert follower.store.resource_version == 30


async def test_refreshing_an_informer_cache_raises_an_error_if_the_api_server_is_unavailable(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(a_list(version=10))
    async with following(server, client) as follower:
        await follower.until_passed(10)
        server.answer(status(503, "ServiceUnavailable"), status=503)

        with pytest.raises(ApiError):
            await follower.informer.catch_up()
