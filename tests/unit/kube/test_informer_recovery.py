"""Tests that the informer recovers from broken watches and server errors, with backoff, and misses no deletion."""

import asyncio
import logging
import time
from collections.abc import AsyncIterator

import pytest

from sandberth.kube.api.client import Client
from sandberth.kube.api.informer import Informer
from sandberth.kube.api.store import Store
from tests.support.scripted_server import ScriptedServer, document, line, scripted_server, status
from tests.unit.kube.informer_harness import (
    DEADLINE_SECONDS,
    PATH,
    POLL_SECONDS,
    FakeObject,
    a_bookmark,
    a_list,
    a_pod,
    decode,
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


@pytest.fixture
def pauses(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Skip the informer's backoff sleeps, and return a list that records their durations."""
    recorded: list[float] = []
    sleep = asyncio.sleep

    async def record_sleep(seconds: float) -> None:
        # Record only the informer's backoff sleeps, which are longer than the sleeps of the test's polling loops.
        if seconds > POLL_SECONDS:
            recorded.append(seconds)
        await sleep(0)

    monkeypatch.setattr("sandberth.kube.api.informer.asyncio.sleep", record_sleep)
    return recorded


def logged_warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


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

    async with running_informer(server, client) as running:
        await running.until_notified("+a", "+b", "-a", "+c")
        await server.until_seen(4)

    assert server.queries(watch=True)[-1]["resourceVersion"] == "20"


async def test_informer_resumes_from_the_last_complete_event_after_a_connection_reset(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(a_list(version=10))
    server.watch(line("ADDED", a_pod("a", 11)), line("ADDED", a_pod("b", 12))[:40], then="reset")
    server.watch(line("ADDED", a_pod("b", 12)), then="hang")

    async with running_informer(server, client) as running:
        await running.until_notified("+a", "+b")

    assert [query["resourceVersion"] for query in server.queries(watch=True)] == ["10", "11"]
    assert running.informer.lists == 1


async def test_informer_reopens_a_watch_that_stays_idle_too_long(server: ScriptedServer, client: Client) -> None:
    server.answer(a_list(version=10)).answer(a_list(version=10))
    server.watch(then="hang")
    server.watch(line("ADDED", a_pod("a", 11)), then="hang")

    async with running_informer(server, client, idle_seconds=0.2, clock=time.monotonic) as running:
        await server.until_seen(3)
        # Raise the idle timeout, so that the reopened watch does not time out too on a slow machine.
        running.informer._idle_seconds = DEADLINE_SECONDS
        await running.until_notified("+a")

    assert [query["resourceVersion"] for query in server.queries(watch=True)][:2] == ["10", "10"]


async def test_informer_relists_without_a_warning_if_its_watch_times_out_with_no_events(
    server: ScriptedServer, client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    server.answer(a_list(version=10)).answer(a_list(a_pod("missed", 11), version=11))

    async with running_informer(server, client, idle_seconds=0.5, clock=time.monotonic) as running:
        await server.until_seen(2)
        # Only the first watch should time out, so give later watches a long idle timeout.
        running.informer._idle_seconds = DEADLINE_SECONDS
        await running.until_notified("+missed")

    assert (logged_warnings(caplog), running.informer.errors) == ([], 0)


async def test_informer_logs_a_warning_if_relisting_fails_after_a_watch_timed_out(
    server: ScriptedServer, client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    server.answer(a_list(version=10)).answer(status(500, "InternalError", "etcd is down"), status=500)

    async with running_informer(server, client, idle_seconds=0.5, clock=time.monotonic) as running:
        await until(lambda: running.informer.errors >= 2)

    [warning] = logged_warnings(caplog)
    assert "etcd is down" in warning


async def test_informer_retries_list_and_watch_after_server_errors(server: ScriptedServer, client: Client) -> None:
    for _ in range(2):
        server.answer(status(500, "InternalError"), status=500)
    server.answer(a_list(version=10))
    server.watches.append(document(status(503, "ServiceUnavailable"), status=503))
    server.watch(line("ADDED", a_pod("a", 11)), then="hang")

    async with running_informer(server, client) as running:
        assert not running.informer.is_synced
        await running.until_notified("+a")

    assert running.informer.errors == 3
    assert running.informer.lists == 1


async def test_informer_relists_after_a_forbidden_watch(server: ScriptedServer, client: Client) -> None:
    server.answer(a_list(version=10)).answer(a_list(a_pod("a", 11), version=12))
    server.watches.append(document(status(403, "Forbidden"), status=403))

    async with running_informer(server, client) as running:
        await running.until_notified("+a")


async def test_informer_relists_after_a_watch_event_that_is_not_json(server: ScriptedServer, client: Client) -> None:
    server.answer(a_list(a_pod("a", 1), version=10))
    server.watch(b'{"type": garbage}\n', then="hang")
    server.answer(a_list(version=20))

    async with running_informer(server, client) as running:
        await running.until_notified("+a", "-a")


async def test_informer_reports_a_missing_crd_until_the_list_succeeds(server: ScriptedServer, client: Client) -> None:
    server.answer(status(404, "NotFound"), status=404)
    server.answer(status(500, "InternalError"), status=500)
    server.answer(a_list(version=10))

    async with running_informer(server, client) as running:
        informer = running.informer
        await until(lambda: informer.is_unserved)
        assert informer.obstacle == f"{PATH} cannot be read: it is not served: are the CRDs installed?"
        await until(lambda: informer.obstacle is not None and not informer.is_unserved)
        assert "InternalError" in (informer.obstacle or "")
        await until(lambda: informer.is_synced)

    assert informer.obstacle is None


async def test_informer_counts_an_immediately_closed_watch_as_an_error_and_does_not_relist(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(a_list(version=10))
    for _ in range(3):
        server.watch()
    server.watch(a_bookmark(11), then="hang")

    async with running_informer(server, client) as running:
        await running.until_version(11)

    assert running.informer.errors == 3
    assert running.informer.lists == 1


@pytest.mark.parametrize("relists", [True, False])
async def test_informer_backs_off_when_watches_close_after_a_single_event(
    server: ScriptedServer, client: Client, pauses: list[float], relists: bool
) -> None:
    error = line("ERROR", status(410, "Expired")) if relists else b""
    for version in range(10, 16):
        server.answer(a_list(version=version))
        server.watch(a_bookmark(version + 1) + error)
    server.answer(a_list(version=20))
    server.watch(line("ADDED", a_pod("a", 21)), then="hang")

    async with running_informer(server, client) as running:
        await running.until_notified("+a")

    assert len(pauses) == 6
    assert pauses[0] <= 0.1
    assert pauses[5] > 1.0
    assert running.informer.lists == (7 if relists else 1)


async def test_informer_does_not_back_off_when_watches_close_after_many_events(
    server: ScriptedServer, client: Client, pauses: list[float]
) -> None:
    server.answer(a_list(version=10))
    for start in range(10, 610, 100):
        server.watch(*(line("ADDED", a_pod(f"pod-{version}", version)) for version in range(start + 1, start + 101)))
    server.watch(line("ADDED", a_pod("last", 700)), then="hang")

    async with running_informer(server, client) as running:
        await running.until_version(700)

    assert len(pauses) == 6
    assert max(pauses) <= 0.1
    assert running.informer.lists == 1
    assert running.informer.errors == 0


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

    async with running_informer(server, client) as running:
        await running.until_notified("+a")

    assert pauses[5] > 1.0
    assert pauses[6] <= 0.1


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

    async with running_informer(server, client, idle_seconds=0.1, clock=time.monotonic) as running:
        await until(lambda: running.informer.lists >= 1)
        silent_at = time.monotonic()
        lists = running.informer.lists
        await until(lambda: running.informer.lists > lists)

        assert running.informer.seconds_since_activity() < time.monotonic() - silent_at
