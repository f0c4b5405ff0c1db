"""Tests the HTTP connection pool against a server that sends scripted bytes, like a broken or old server."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest

from sandberth import __version__
from sandberth.kube.api import connections
from sandberth.kube.api.connections import Connections, NoResponse, Response
from sandberth.kube.api.kubeconfig import ClusterAccess, Login

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n"
CLOSE = b""  # CLOSE in a scripted response makes the server close the connection.


class RawServer:
    """A server that responds to each request with the next script, sending one piece at a time."""

    def __init__(self, *scripts: list[bytes]) -> None:
        self.scripts = list(scripts)
        self.requests: list[bytes] = []
        self.connections = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        try:
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                length = int(head.lower().partition(b"content-length: ")[2].partition(b"\r\n")[0])
                self.requests.append(head + await reader.readexactly(length))
                for piece in self.scripts.pop(0):
                    if piece == CLOSE:
                        return
                    writer.write(piece)
                    await writer.drain()
                    await asyncio.sleep(0.001)
        except (asyncio.IncompleteReadError, ConnectionError):
            pass
        finally:
            writer.close()


@asynccontextmanager
async def connected(server: RawServer, *, limit: int = 0, path: str = "") -> AsyncIterator[Connections]:
    listening = await asyncio.start_server(server.serve, "127.0.0.1", 0)
    port = listening.sockets[0].getsockname()[1]
    pool = Connections(ClusterAccess(f"http://127.0.0.1:{port}{path}"), limit)
    try:
        yield pool
    finally:
        await pool.close()
        listening.close()


@pytest.mark.parametrize(
    ("pieces", "answer"),
    [
        ([OK + b"ab"], Response(200, b"ab", None)),
        ([OK[:9], OK[9:], b"a", b"b"], Response(200, b"ab", None)),
        ([b"HTTP/1.1 100 Continue\r\n\r\n", OK + b"ab"], Response(200, b"ab", None)),
        ([b"HTTP/1.1 204 No Content\r\n\r\n"], Response(204, b"", None)),
        (
            [b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n", b"1\r\nc\r\n0\r\n\r\n"],
            Response(200, b"abc", None),
        ),
        ([b"HTTP/1.0 200 OK\r\n\r\nab", b"c", CLOSE], Response(200, b"abc", None)),
        ([b"HTTP/1.1 429 No\r\nretry-after: 7\r\nContent-Length: 0\r\n\r\n"], Response(429, b"", "7")),
    ],
)
async def test_http_response_is_read_completely_for_any_framing_and_chunking(
    pieces: list[bytes], answer: Response
) -> None:
    async with connected(RawServer(pieces)) as pool:
        assert await pool.exchange("GET", "/", Login(), {}) == answer


@pytest.mark.parametrize(
    "pieces",
    [
        [OK + b"a", CLOSE],
        [b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n", CLOSE],
        [b"HTTP/1.1 200 OK\r\n", CLOSE],
        [b"HTTP/1.1 100 Continue\r\n\r\n", CLOSE],
        [b"HTTP/1.1 100 Continue\r\n\r\n", b"HTTP/1.1 200 OK\r\nContent-Le", CLOSE],
        [b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n"],
        [b"SSH-2.0-OpenSSH_9.2\r\n"],
        [CLOSE],
    ],
)
async def test_truncated_or_malformed_http_response_raises_connection_error(pieces: list[bytes]) -> None:
    async with connected(RawServer(pieces)) as pool:
        with pytest.raises(ConnectionError):
            await pool.exchange("GET", "/", Login(), {})


async def test_sequential_requests_reuse_one_connection() -> None:
    server = RawServer(*([OK + b"ab"] for _ in range(5)))
    async with connected(server, path="/clusters/one") as pool:
        for _ in range(5):
            await pool.exchange("POST", "/api?a=b", Login(), {"Accept": "x"}, b"{}")

    assert server.connections == 1
    assert server.requests[0].startswith(b"POST /clusters/one/api?a=b HTTP/1.1\r\nHost: 127.0.0.1:")
    assert server.requests[0].endswith(
        f"User-Agent: sandberth/{__version__}\r\nAccept: x\r\nContent-Length: 2\r\n\r\n{{}}".encode()
    )


@pytest.mark.parametrize(
    "last",
    [
        b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n",
        OK + b"abc",
        OK + b"ab" + OK,
        OK + b"ab" + OK[:20],
    ],
)
async def test_http_connection_is_not_reused_if_the_server_asks_to_close_it_or_sends_extra_bytes(
    last: bytes,
) -> None:
    """The server either announced that it closes the connection, or sent extra bytes after the response."""
    server = RawServer([last], [OK + b"ab"])
    async with connected(server) as pool:
        await pool.exchange("GET", "/", Login(), {})
        await asyncio.sleep(0.01)
        assert (await pool.exchange("GET", "/", Login(), {})).content == b"ab"

    assert server.connections == 2


@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
async def test_idempotent_request_is_retried_once_if_a_reused_connection_closes_without_a_response(method: str) -> None:
    server = RawServer([OK + b"ab"], [CLOSE], [OK + b"cd"], [CLOSE], [CLOSE])
    async with connected(server) as pool:
        await pool.exchange("GET", "/", Login(), {})
        assert (await pool.exchange(method, "/", Login(), {})).content == b"cd"
        with pytest.raises(NoResponse):
            await pool.exchange(method, "/", Login(), {})

    assert len(server.requests) == 5


@pytest.mark.parametrize("method", ["POST", "PATCH"])
async def test_post_and_patch_are_not_retried_if_the_connection_closes_without_a_response(method: str) -> None:
    server = RawServer([OK + b"ab"], [CLOSE], [OK + b"cd"])
    async with connected(server) as pool:
        await pool.exchange("GET", "/", Login(), {})
        with pytest.raises(NoResponse):
            await pool.exchange(method, "/", Login(), {})

    assert len(server.requests) == 2


async def test_connection_is_not_reused_after_the_keep_alive_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """A proxy or firewall may have silently dropped the idle connection."""
    server = RawServer([OK + b"ab"], [OK + b"cd"])
    async with connected(server) as pool:
        await pool.exchange("GET", "/", Login(), {})
        monkeypatch.setattr(connections, "_KEEP_ALIVE_SECONDS", 0.0)
        await pool.exchange("POST", "/", Login(), {})

    assert server.connections == 2


async def test_response_to_a_timed_out_request_is_not_delivered_to_the_next_request() -> None:
    server = RawServer([OK + b"a"], [OK + b"cd"])
    async with connected(server, limit=1) as pool:
        first = asyncio.create_task(pool.exchange("GET", "/", Login(), {}))
        while not server.requests:  # noqa: ASYNC110 - The server has no event to wait for.
            await asyncio.sleep(0.01)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(first, 0.05)
        assert (await pool.exchange("GET", "/", Login(), {})).content == b"cd"

    assert server.connections == 2


async def test_http_request_is_not_sent_and_frees_its_connection_if_its_before_send_callback_raises() -> None:
    server = RawServer([OK + b"ab"], [OK + b"cd"])
    held: list[Callable[[], None]] = []

    def refuse() -> None:
        raise RuntimeError("not now")

    async with connected(server, limit=1) as pool:
        with pytest.raises(RuntimeError):
            await pool.exchange("POST", "/", Login(), {}, before=refuse)
        await pool.exchange("POST", "/", Login(), {}, before=lambda: held.append(refuse))

    assert len(server.requests) == len(held) == 1


@pytest.mark.parametrize("end", ["\r\n", "\n", "\r"])
async def test_header_value_with_a_line_break_is_rejected(end: str) -> None:
    server = RawServer([OK + b"ab"])
    async with connected(server) as pool:
        with pytest.raises(ValueError, match="line break"):
            await pool.exchange("GET", "/", Login(), {"Authorization": f"Bearer x{end}X-Remote-User: admin"})

    assert not server.requests


async def test_closing_the_connection_pool_aborts_running_and_queued_requests_without_retry() -> None:
    """Closing aborts both the request in flight and the requests that wait for its connection."""
    server = RawServer([OK + b"ab"], [b"HTTP/1.1 "])
    async with connected(server, limit=1) as pool:
        await pool.exchange("GET", "/", Login(), {})
        writes = [asyncio.create_task(pool.exchange(method, "/", Login(), {})) for method in ("PUT", "DELETE", "POST")]
        while len(server.requests) < 2:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        await pool.close()
        outcomes = await asyncio.gather(*writes, return_exceptions=True)

    assert [type(outcome) for outcome in outcomes] == [ConnectionAbortedError] * 3
    assert len(server.requests) == 2


async def test_connection_closed_by_the_server_is_not_reused_for_a_post() -> None:
    """A POST is never retried, so the pool must notice the close even before the event loop reports it."""
    server = RawServer([OK + b"ab", CLOSE], [OK + b"cd"])
    async with connected(server) as pool:
        await pool.exchange("GET", "/", Login(), {})
        while not pool._idle[0]._transport.is_closing():  # noqa: ASYNC110
            await asyncio.sleep(0)
        assert (await pool.exchange("POST", "/", Login(), {})).content == b"cd"


async def test_idle_connection_does_not_retain_the_last_response_body() -> None:
    server = RawServer([OK + b"ab"])
    async with connected(server) as pool:
        await pool.exchange("GET", "/", Login(), {})

        assert pool._idle[0]._pieces == []
