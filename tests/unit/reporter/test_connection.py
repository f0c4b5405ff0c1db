"""Tests how the reporter's HTTP connection handles responses and faults of a server on loopback."""

import asyncio
import select
import socket
import ssl
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from sandberth.core.errors import SandberthError
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.kubeconfig import ClusterAccess, StaticToken, TokenFile
from sandberth.kube.api.paths import MERGE_PATCH
from sandberth.reporter import connection as module
from sandberth.reporter.connection import Connection
from tests.support.certificates import Pair, self_signed
from tests.support.http_fake import HttpFake, Reply, Request, http_fake

SHORT = 0.5  # Tests that expect a request to time out use SHORT as the timeout.
LONG = 60.0
# PROMPT_SECONDS is shorter than any stall of the fake server, so a request that ends sooner did not wait for it.
PROMPT_SECONDS = 20.0


@pytest.fixture
def server() -> Iterator[HttpFake]:
    with http_fake() as fake:
        fake.answers["/one"] = Reply({"number": 1})
        yield fake


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Pair:
    return self_signed(tmp_path_factory.mktemp("pki"), "node-1")


def a_connection(server: HttpFake, timeout_seconds: float = LONG) -> Connection:
    return Connection(ClusterAccess(server.url, tokens=StaticToken("secret")), timeout_seconds)


async def test_reporter_request_carries_the_token_and_the_body(server: HttpFake) -> None:
    server.answers["/one"] = lambda request: Reply(request.body)

    answer = await a_connection(server).request("PATCH", "/one", {"a": [1, None]}, MERGE_PATCH)

    assert answer == b'{"a": [1, null]}'
    request = server.seen[0]
    assert request.method == "PATCH"
    assert request.headers["Authorization"] == "Bearer secret"
    assert request.headers["Content-Type"] == MERGE_PATCH


async def test_reporter_reuses_one_connection_for_all_requests(server: HttpFake) -> None:
    server.answers["/chunks"] = Reply(b"x" * 10_000, chunked=True)
    connection = a_connection(server)

    answers = [await connection.request("GET", path) for path in ("/one", "/chunks", "/one")]

    assert [len(answer) for answer in answers] == [13, 10_000, 13]
    assert server.connections == 1


async def test_reporter_keeps_its_connection_after_an_error_response(server: HttpFake) -> None:
    server.answers["/no"] = Reply(b"Forbidden (user=x, verb=get)", 403, {"Retry-After": "7"})
    connection = a_connection(server)

    with pytest.raises(ApiError) as caught:
        await connection.request("GET", "/no")
    await connection.request("GET", "/one")

    assert (caught.value.status, caught.value.retry_after_seconds) == (403, 7.0)
    assert "Forbidden (user=x, verb=get)" in str(caught.value)
    assert server.connections == 1


async def test_reporter_reconnects_after_the_server_closes_the_connection(server: HttpFake) -> None:
    server.answers["/last"] = Reply(b"bye", close=True)
    connection = a_connection(server)
    await connection.request("GET", "/last")

    await connection.request("GET", "/one")

    assert server.connections == 2


async def test_reporter_sends_no_write_on_a_connection_that_the_server_has_closed(server: HttpFake) -> None:
    server.answers["/last"] = Reply(b"bye", close=True)
    connection = a_connection(server)
    await connection.request("GET", "/last")
    await asyncio.to_thread(select.select, [connection._http.sock], [], [], LONG)

    assert await connection.request("PATCH", "/one", {}) == b'{"number": 1}'


async def test_reporter_error_for_a_malformed_token_does_not_show_the_token(server: HttpFake) -> None:
    connection = Connection(ClusterAccess(server.url, tokens=StaticToken("hunter2\nX: y")), LONG)

    with pytest.raises(Unreachable, match="malformed") as caught:
        await connection.request("GET", "/one")

    assert "hunter2" not in str(caught.value)
    assert server.seen == []


async def test_reporter_reconnects_after_the_connection_was_idle_too_long(
    server: HttpFake, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "KEEP_ALIVE_SECONDS", 0.0)
    connection = a_connection(server)

    for _ in range(2):
        await connection.request("GET", "/one")

    assert server.connections == 2


@pytest.mark.slow
@pytest.mark.parametrize("how", ["hang", "drip"])
async def test_reporter_request_times_out_on_a_slow_server_and_the_next_succeeds(server: HttpFake, how: str) -> None:
    server.answers["/slow"] = Reply(b"x" * 1000, how=how)
    connection = a_connection(server, SHORT)
    began = time.monotonic()

    with pytest.raises(Unreachable, match="GET /slow: TimeoutError"):
        await connection.request("GET", "/slow")

    assert time.monotonic() - began < PROMPT_SECONDS
    connection._timeout_seconds = LONG
    assert await connection.request("GET", "/one") == b'{"number": 1}'


async def test_cancelled_reporter_request_does_not_wait_for_the_server(server: HttpFake) -> None:
    server.answers["/slow"] = Reply(how="hang")
    task = asyncio.create_task(a_connection(server).request("GET", "/slow"))
    await asyncio.to_thread(server.until_asked, "/slow")
    began = time.monotonic()

    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task

    assert time.monotonic() - began < PROMPT_SECONDS


@pytest.mark.parametrize("reply", [Reply(b"x" * 1000, how="cut"), Reply(b"x" * 3000), Reply(b"x" * 3000, chunked=True)])
async def test_reporter_request_raises_unreachable_error_if_the_response_is_truncated_or_oversized(
    server: HttpFake, reply: Reply, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "MAX_RESPONSE_BYTES", 2000)
    server.answers["/odd"] = reply

    with pytest.raises(Unreachable):
        await a_connection(server).request("GET", "/odd")


async def test_response_size_limit_applies_per_response_not_per_connection(
    server: HttpFake, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "MAX_RESPONSE_BYTES", 2000)
    server.answers["/large"] = Reply(b"x" * 1500)
    connection = a_connection(server)

    assert [len(await connection.request("GET", "/large")) for _ in range(2)] == [1500, 1500]


async def test_reporter_request_raises_unreachable_error_if_the_connection_is_refused() -> None:
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        access = ClusterAccess(f"http://127.0.0.1:{held.getsockname()[1]}")

        with pytest.raises(Unreachable, match="ConnectionRefusedError"):
            await Connection(access, LONG).request("GET", "/one")


async def test_reporter_rereads_its_token_file_after_a_401_response(server: HttpFake, tmp_path: Path) -> None:
    def answer(request: Request) -> Reply:
        return Reply(b"ok") if request.headers["Authorization"] == "Bearer new" else Reply(b"Unauthorized", 401)

    file = tmp_path / "token"
    file.write_text("old")
    tokens = TokenFile(file, clock=lambda: 0.0)
    tokens.reread()
    server.answers["/guarded"] = answer
    connection = Connection(ClusterAccess(server.url, tokens=tokens), LONG)

    with pytest.raises(ApiError):
        await connection.request("GET", "/guarded")
    file.write_text("new")

    assert await connection.request("GET", "/guarded") == b"ok"
    assert len(server.seen) == 3


async def test_reporter_keeps_the_path_prefix_of_the_server_url(server: HttpFake) -> None:
    server.answers["/clusters/a/one"] = Reply(b"here")

    answer = await Connection(ClusterAccess(f"{server.url}/clusters/a"), LONG).request("GET", "/one")

    assert answer == b"here"


async def test_reporter_connection_rejects_a_configured_proxy(server: HttpFake) -> None:
    with pytest.raises(SandberthError, match="proxy"):
        Connection(ClusterAccess(server.url, proxy="http://proxy:3128"), LONG)


# --- TLS ---


async def test_server_certificate_is_verified_against_the_configured_name_not_the_address(pair: Pair) -> None:
    context = ssl.create_default_context(cafile=str(pair.certificate))
    with http_fake(pair) as server:
        server.answers["/one"] = Reply(b"ok")
        connection = Connection(ClusterAccess(server.url, context, server_hostname="node-1"), LONG)

        answers = [await connection.request("GET", "/one") for _ in range(3)]

        assert answers == [b"ok"] * 3
        assert server.connections == 1


@pytest.mark.parametrize("name", ["node-2", None])
async def test_reporter_rejects_a_server_certificate_issued_for_another_host_name(pair: Pair, name: str | None) -> None:
    context = ssl.create_default_context(cafile=str(pair.certificate))
    with http_fake(pair) as server:
        connection = Connection(ClusterAccess(server.url, context, server_hostname=name), LONG)

        with pytest.raises(Unreachable) as caught:
            await connection.request("GET", "/one")

        assert isinstance(caught.value.__cause__, ssl.SSLCertVerificationError)
        assert server.seen == []


async def test_reporter_rejects_a_server_certificate_from_an_untrusted_authority(pair: Pair) -> None:
    with http_fake(pair) as server:
        connection = Connection(ClusterAccess(server.url, ssl.create_default_context(), server_hostname="node-1"), LONG)

        with pytest.raises(Unreachable) as caught:
            await connection.request("GET", "/one")

        assert isinstance(caught.value.__cause__, ssl.SSLCertVerificationError)
