"""Tests how the reporter's HTTP server handles probes, scrapes and misbehaving clients."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress

import pytest

from sandberth.kube import probeserver as module
from sandberth.kube.probeserver import ProbeServer
from sandberth.reporter.probes import exposition


class State:
    """Holds the results of the liveness and readiness checks."""

    def __init__(self) -> None:
        self.alive: str | None = None
        self.ready: str | None = "nothing yet"


@pytest.fixture
def state() -> State:
    return State()


@pytest.fixture
async def probes(state: State) -> AsyncIterator[ProbeServer]:
    server = ProbeServer(
        alive=lambda: state.alive,
        ready=lambda: state.ready,
        exposition=lambda: exposition(written=3, failed=1, pods=7).encode(),
    )
    await server.start("127.0.0.1", 0)
    yield server
    await server.stop()


async def ask(port: int, request: bytes) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(request)
    try:
        async with asyncio.timeout(10):
            return await reader.read()
    finally:
        writer.close()


def get(path: str, method: str = "GET") -> bytes:
    return f"{method} {path} HTTP/1.1\r\nHost: x\r\nUser-Agent: kube-probe\r\n\r\n".encode()


async def test_reporter_probes_return_the_result_of_their_health_checks(probes: ProbeServer, state: State) -> None:
    live = await ask(probes.port, get("/livez"))
    ready = await ask(probes.port, get("/readyz?verbose"))
    state.alive = "stuck"
    state.ready = None
    dead = await ask(probes.port, get("/livez"))
    well = await ask(probes.port, get("/readyz"))

    assert live.startswith(b"HTTP/1.1 200 OK\r\n")
    assert live.endswith(b"\r\n\r\nok\n")
    assert ready.startswith(b"HTTP/1.1 503 ")
    assert ready.endswith(b"nothing yet\n")
    assert dead.startswith(b"HTTP/1.1 503 ")
    assert well.startswith(b"HTTP/1.1 200 ")


async def test_reporter_serves_metrics_in_prometheus_text_format(probes: ProbeServer) -> None:
    head, _, body = (await ask(probes.port, get("/metrics"))).partition(b"\r\n\r\n")

    assert b"Content-Type: text/plain; version=0.0.4" in head
    assert f"Content-Length: {len(body)}".encode() in head
    assert b'sandberth_reporter_reports_total{outcome="written"} 3\n' in body
    assert b'sandberth_reporter_reports_total{outcome="failed"} 1\n' in body
    assert b"sandberth_reporter_pods 7\n" in body


async def test_probe_server_serves_only_get_and_head_requests_for_known_paths(probes: ProbeServer) -> None:
    assert (await ask(probes.port, get("/"))).startswith(b"HTTP/1.1 404 ")
    assert (await ask(probes.port, get("/livez", "POST"))).startswith(b"HTTP/1.1 405 ")
    assert (await ask(probes.port, get("/livez", "HEAD"))).endswith(b"\r\n\r\n")


@pytest.mark.parametrize("request_text", [b"x" * 100_000, b"\x00\xff\r\n\r\n"])
async def test_probe_server_keeps_serving_after_a_malformed_request(probes: ProbeServer, request_text: bytes) -> None:
    with suppress(ConnectionError):
        await ask(probes.port, request_text)

    assert (await ask(probes.port, get("/livez"))).startswith(b"HTTP/1.1 200 ")


async def test_probe_server_disconnects_a_client_that_does_not_finish_its_request(
    probes: ProbeServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "_REQUEST_SECONDS", 0.1)

    assert await ask(probes.port, b"GET /livez HTTP/1.1\r\n") == b""


async def test_probe_server_closes_the_oldest_connection_at_its_connection_limit(
    probes: ProbeServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "_REQUEST_SECONDS", 60.0)
    clients = [await asyncio.open_connection("127.0.0.1", probes.port) for _ in range(32)]
    try:
        async with asyncio.timeout(10):
            assert (await ask(probes.port, get("/livez"))).startswith(b"HTTP/1.1 200 ")
            assert await clients[0][0].read() == b""
            assert not clients[1][0].at_eof()
    finally:
        for _, each in clients:
            each.close()
