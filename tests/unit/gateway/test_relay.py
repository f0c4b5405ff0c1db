"""The copying of bytes, on loopback and the real event loop."""

import asyncio
import random
import socket
from contextlib import ExitStack

import pytest

from sandberth.gateway.memory import MAX_UNSEEN_BYTES
from sandberth.gateway.relay import Relay
from sandberth.kube import eventloop
from tests.support.seeds import FIRST_SEED


@pytest.fixture
def connect():
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))

        def pair():
            ends = socket.create_connection(listener.getsockname()), listener.accept()[0]
            for end in ends:
                stack.enter_context(end).setblocking(False)
            return ends

        yield pair


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + 5))
def test_events_and_bulk_data_arrive_whole_and_are_noted_whatever_the_target_takes(connect, seed):
    rng = random.Random(seed)
    pieces = [rng.randbytes(rng.choice((1, 150, 2047, 2048, 2049, 50_000))) for _ in range(60)]
    host, source = connect()
    target, _ = connect()
    taken = bytearray()
    noted = []

    def send(data):
        if rng.random() < 0.2:
            raise BlockingIOError
        assert len(taken) - sum(noted) <= MAX_UNSEEN_BYTES + 2 * 2048
        count = min(len(data), rng.choice((1, 100, 5000, 2**20)))
        taken.extend(data[:count])
        return count

    async def scenario():
        copying = asyncio.create_task(Relay().copy(source, target, send, noted.append))
        for piece in pieces:
            await asyncio.get_running_loop().sock_sendall(host, piece)
            for _ in range(rng.randrange(30)):
                await asyncio.sleep(0)
        host.shutdown(socket.SHUT_WR)
        await asyncio.wait_for(copying, 60)

    eventloop.run(scenario())

    assert taken == b"".join(pieces)
    assert sum(noted) == len(taken)


def test_reset_is_raised_after_the_data_that_came_before_it(connect):
    host, source = connect()
    target, client = connect()
    source.send(b"unread")  # Closing over unread input resets.
    host.send(b"last words")
    host.close()

    with pytest.raises(ConnectionResetError):
        eventloop.run(Relay().copy(source, target, target.send, lambda _: None))

    assert client.recv(99) == b"last words"


def test_sandbox_with_many_streams_gets_no_more_turns_than_its_neighbour(connect):
    order = []

    async def scenario():
        relays = {"many": Relay(), "one": Relay()}
        copies = []
        for name in ["many"] * 20 + ["one"]:
            host, source = connect()
            host.send(bytes(10))
            host.shutdown(socket.SHUT_WR)

            def send(data, name=name):
                order.append(name)
                return len(data)

            copies.append(relays[name].copy(source, source, send, lambda _: None))
        await asyncio.gather(*copies)

    eventloop.run(scenario())

    assert order.count("many") == 20
    assert order.index("one") <= 1
