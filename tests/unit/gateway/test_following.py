"""A replica puts only whole tables in force, shares equal lists, and outlives its operator."""

import asyncio
import socket
import struct
import weakref

import msgspec

from sandberth.gateway.callers import Callers
from sandberth.gateway.following import Follower
from sandberth.kube import eventloop
from sandberth.kube.gatewayfeed import Entry, Report, Update, line_of

ONE = Entry("one", frozenset({"a.test"}))
TWO = Entry("two", frozenset({"b.test"}))


class RecordingCallers(Callers):
    def __init__(self):
        super().__init__()
        self.applied = []

    async def apply(self, entries, *, is_whole):
        self.applied.append((entries, is_whole))


async def reports_to(callers, *connections):
    """Play an operator that sends these lines on each connection, and return the replica's reports."""
    scripts = list(connections)
    reports = []
    is_done = asyncio.Event()

    async def serve(reader, writer):
        if not scripts:
            is_done.set()
        for line in [*scripts.pop(0), b""] if scripts else []:
            if report := await reader.readline():
                reports.append(msgspec.json.decode(report, type=Report))
                writer.write(line)
        writer.close()

    async with asyncio.timeout(60), await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        following = asyncio.create_task(Follower(callers, has_crashed=False).follow(*server.sockets[0].getsockname()))
        await is_done.wait()
        following.cancel()
    return reports


async def test_pages_are_put_in_force_together_and_the_later_entry_wins():
    callers = RecordingCallers()
    updates = [Update({"1": ONE, "2": ONE}, has_more=True), Update({"2": TWO}), Update({"1": None})]

    reports = await reports_to(callers, map(line_of, updates))

    assert callers.applied == [({"1": ONE, "2": TWO}, True), ({"1": None}, False)]
    assert reports[0].takes_pages


async def test_pages_of_a_broken_connection_are_dropped():
    callers = RecordingCallers()

    await reports_to(callers, [line_of(Update({"1": ONE}, has_more=True))], [line_of(Update({"2": TWO}))])

    assert callers.applied == [({"2": TWO}, True)]


async def test_update_without_the_optional_fields_is_a_whole_table():
    callers = RecordingCallers()

    await reports_to(callers, [b'{"entries": {"1": {"uid": "one", "hosts": ["a.test"]}}}\n'])

    assert callers.applied == [({"1": ONE}, True)]


async def test_replica_repeats_its_last_peers_to_the_next_leader():
    reports = await reports_to(Callers(), [line_of(Update({}, peers=["a", "b"]))], [])

    assert [report.peers for report in reports] == [[], ["a", "b"], ["a", "b"]]


async def test_failure_of_the_feed_is_logged_once_even_if_the_replica_was_never_fed(caplog):
    await reports_to(Callers(), *[[b"no update\n"]] * 3)

    assert caplog.text.count("DecodeError") == 1


def test_equal_lists_share_one_set_until_the_last_entry_is_gone():
    line = b'{"entries": {"1": {"uid": "one", "hosts": ["x.test", "y.test"]}}}'
    first, second = (msgspec.json.decode(line, type=Update).entries["1"] for _ in range(2))
    hosts = weakref.ref(first.hosts)
    assert first.hosts is second.hosts

    del first, second

    assert hosts() is None


def test_replica_dials_again_if_the_operator_dies_while_an_update_is_applied():
    async def scenario():
        loop = asyncio.get_running_loop()
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.setblocking(False)

            class SlowCallers(Callers):
                async def apply(self, *_, **__):
                    link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", True, 0))
                    link.close()
                    await asyncio.sleep(0.05)

            async with asyncio.timeout(60), asyncio.TaskGroup() as group:
                following = group.create_task(
                    Follower(SlowCallers(), has_crashed=False).follow(*listener.getsockname())
                )
                link, _ = await loop.sock_accept(listener)
                await loop.sock_recv(link, 1)
                link.send(line_of(Update({})))
                second, _ = await loop.sock_accept(listener)
                with second:
                    assert await loop.sock_recv(second, 1) == b"{"
                following.cancel()

    eventloop.run(scenario())  # Only the real loop raises at a write to a closed transport.
