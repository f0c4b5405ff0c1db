"""Tests that every scrape gets current metrics, and that many or stalled scrapers cost little."""

import asyncio
from collections.abc import Callable

import aiohttp
import pytest

from sandberth.control.telemetry.server import Server
from sandberth.kube import probeserver as module


class SlowMetrics:
    """Renders fake metrics slowly, blocking the event loop. The output is the number of renderings so far."""

    def __init__(self) -> None:
        self.renderings = 0

    def __call__(self) -> bytes:
        self.renderings += 1
        sum(range(300_000))
        return str(self.renderings).encode()


async def scrape(http: aiohttp.ClientSession, server: Server) -> str:
    async with http.get(f"http://127.0.0.1:{server.port}/metrics") as response:
        response.raise_for_status()
        return await response.text()


@pytest.fixture
def metrics() -> SlowMetrics:
    return SlowMetrics()


@pytest.mark.slow
async def test_concurrent_scrapes_share_one_computation_of_the_metrics_but_get_no_stale_values(
    metrics: SlowMetrics,
) -> None:
    server = Server(alive=lambda: None, ready=lambda: None, exposition=metrics)
    await server.start("127.0.0.1", 0)
    async with aiohttp.ClientSession() as http:
        first = await scrape(http, server)
        flood = await asyncio.gather(*(scrape(http, server) for _ in range(80)))
        renderings = metrics.renderings
        last = await scrape(http, server)
    await server.stop()

    assert first == "1"
    assert "1" not in flood
    # The 80 concurrent scrapes share responses, so even a slow machine computes the metrics fewer than 40 times.
    assert renderings < 40
    assert last == str(renderings + 1)


async def test_failed_scrape_returns_500_and_the_next_scrape_succeeds(metrics: SlowMetrics) -> None:
    broken = True

    def exposition() -> bytes:
        if broken:
            raise ValueError("odd")
        return metrics()

    server = Server(alive=lambda: None, ready=lambda: None, exposition=exposition)
    await server.start("127.0.0.1", 0)
    async with aiohttp.ClientSession() as http:
        with pytest.raises(aiohttp.ClientResponseError, match="500"):
            await scrape(http, server)
        broken = False
        again = await scrape(http, server)
    await server.stop()

    assert again == "1"


async def wait_until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 - There is no event to wait for.
            await asyncio.sleep(0.01)


def connections(server: Server) -> int:
    return len(server._listener.connections)


async def test_large_metrics_response_arrives_complete() -> None:
    text = "".join(f"figure {number}\n" for number in range(100_000))
    server = Server(alive=lambda: None, ready=lambda: None, exposition=text.encode)
    await server.start("127.0.0.1", 0)
    async with aiohttp.ClientSession() as http:
        responses = [await scrape(http, server) for _ in range(2)]
    await server.stop()

    assert responses == [text, text]


async def test_metrics_server_disconnects_a_scraper_that_stops_reading(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_RESPONSE_SECONDS", 0.1)
    larger_than_socket_buffers = b"x" * 16_000_000
    server = Server(alive=lambda: None, ready=lambda: None, exposition=lambda: larger_than_socket_buffers)
    await server.start("127.0.0.1", 0)
    _, writer = await asyncio.open_connection("127.0.0.1", server.port)
    await wait_until(lambda: connections(server) == 1)
    writer.write(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")

    await wait_until(lambda: connections(server) == 0)

    writer.transport.abort()
    await server.stop()


async def test_metrics_server_closes_the_oldest_connections_at_its_connection_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Server, "max_connections", 10)
    server = Server(alive=lambda: None, ready=lambda: None, exposition=lambda: b"")
    await server.start("127.0.0.1", 0)
    clients = []
    async with asyncio.timeout(60):
        for _ in range(15):
            reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
            writer.write(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert (await reader.readuntil(b"ok\n")).startswith(b"HTTP/1.1 200")
            clients.append((reader, writer))

        rest = [await reader.read() for reader, _ in clients[:5]]

    assert rest == [b""] * 5, "they were closed"
    assert connections(server) == 10
    for _, writer in clients:
        writer.transport.abort()
    await server.stop()
