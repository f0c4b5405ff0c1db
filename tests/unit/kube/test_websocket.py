"""Tests the pings of the API client's websockets, with a short interval and a server that can stop answering."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from aiohttp import ClientWebSocketResponse, WSMsgType, web

from sandberth.kube.api import websocket
from sandberth.kube.api.client import Client
from tests.support.scripted_server import scripted_server

PING_SECONDS = 0.02
# The client closes a websocket after 12 unanswered pings, and LONG_SECONDS leaves time for many more.
LONG_SECONDS = 40 * PING_SECONDS


@pytest.fixture(autouse=True)
def frequent_pings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(websocket, "PING_SECONDS", PING_SECONDS)


@asynccontextmanager
async def connected() -> AsyncIterator[tuple[ClientWebSocketResponse, web.WebSocketResponse]]:
    """Yield both ends of a websocket. The server's end answers a ping only if the test does so."""
    peer = web.WebSocketResponse(protocols=["a"], autoping=False)
    is_over = asyncio.Event()

    async def accept(request: web.Request) -> web.StreamResponse:
        await peer.prepare(request)
        await is_over.wait()
        return peer

    async with scripted_server() as server, Client(server.access) as client:
        server.requests.append(accept)
        async with client.websocket("/exec", [], protocols=["a"]) as socket:
            try:
                yield socket, peer
            finally:
                is_over.set()


async def answer_pings(peer: web.WebSocketResponse, count: int) -> None:
    while count:
        message = await peer.receive(5)
        if message.type is WSMsgType.PING:
            await peer.pong(message.data)
            count -= 1


async def test_websocket_stays_open_while_the_peer_sends_only_pongs() -> None:
    async with connected() as (socket, peer):
        receiving = asyncio.create_task(socket.receive())

        await answer_pings(peer, 30)
        await peer.send_bytes(b"late")

        assert (await receiving).data == b"late"


async def test_websocket_sends_no_ping_while_the_caller_keeps_reading_messages(monkeypatch) -> None:
    monkeypatch.setattr(websocket, "PING_SECONDS", 3600)
    async with connected() as (socket, peer):
        for _ in range(100):
            await peer.send_bytes(b"data")
        for _ in range(100):
            await socket.receive()
            # Fire the ping timer by hand. With the real ping interval, a stall of the test process would send an
            # unwanted ping.
            socket._timer.cancel()
            socket._on_timer()
            await asyncio.sleep(0)
        await socket.send_bytes(b"done")

        assert (await peer.receive(5)).data == b"done"


async def test_websocket_tolerates_missing_pongs_while_the_caller_has_not_read_all_received_data() -> None:
    async with connected() as (socket, peer):
        await peer.send_bytes(bytes(2**20))

        kinds = {(await peer.receive(5)).type for _ in range(30)}
        await peer.send_bytes(b"late")

        assert kinds == {WSMsgType.PING}
        assert [(await socket.receive()).data for _ in range(2)] == [bytes(2**20), b"late"]


async def test_websocket_tolerates_missing_pongs_while_the_server_may_be_busy_reading_the_clients_data() -> None:
    async with connected() as (socket, peer):
        ping = await peer.receive(5)
        await socket.send_bytes(b"input")
        # The client sent this ping before the input, so the pong does not prove that the server has read the input.
        await peer.pong(ping.data)
        receiving = asyncio.create_task(socket.receive())

        await asyncio.sleep(LONG_SECONDS)
        await peer.send_bytes(b"late")

        assert (await receiving).data == b"late"


@pytest.mark.parametrize("has_read_input", [False, True])
async def test_websocket_fails_if_the_server_stops_answering_pings_after_it_has_read_all_that_the_client_sent(
    has_read_input: bool,
) -> None:
    async with connected() as (socket, peer):
        receiving = asyncio.create_task(socket.receive())
        if has_read_input:
            await socket.send_bytes(b"input")
            await answer_pings(peer, 3)

        message = await asyncio.wait_for(receiving, 5)

        assert message.type is WSMsgType.ERROR
        assert "the API server has not answered for" in str(message.data)


async def test_sending_data_does_not_keep_a_websocket_open_once_the_server_has_stopped_answering_pings() -> None:
    async with connected() as (socket, peer):
        await peer.receive(5)
        await socket.send_bytes(b"typed into a dead connection")

        assert (await socket.receive(5)).type is WSMsgType.ERROR


async def test_websocket_answers_the_pings_of_the_peer() -> None:
    async with connected() as (socket, peer):
        await peer.ping(b"there?")
        await peer.send_bytes(b"output")

        assert (await socket.receive()).data == b"output"
        while (message := await peer.receive(5)).type is WSMsgType.PING:
            pass
        assert (message.type, message.data) == (WSMsgType.PONG, b"there?")


async def test_idle_websocket_sends_an_empty_message_now_and_then(monkeypatch) -> None:
    monkeypatch.setattr(websocket, "_PINGS_PER_EMPTY_MESSAGE", 3)
    async with connected() as (_, peer):
        messages = [await peer.receive(5) for _ in range(3)]

    assert (messages[-1].type, messages[-1].data) == (WSMsgType.BINARY, b"")
