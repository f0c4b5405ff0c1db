"""What a replica remembers of each address, and how it shares its time among them."""

import asyncio
import json
import socket
from contextlib import ExitStack, suppress
from functools import partial

import pytest

from sandberth.gateway import sockets
from sandberth.gateway.callers import Callers, Refused
from sandberth.gateway.connection import Connection, Replica
from sandberth.gateway.memory import Memory
from sandberth.gateway.rules import Reach
from sandberth.kube.gatewayfeed import MAX_REFUSED, OUT_OF_REACH, Entry, is_out_of_reach
from sandberth.kube.hostnames import MAX_ALLOWED_HOSTS
from tests.support.processes import until

HOST = "api.model.test"
HOSTS = frozenset({HOST})


async def callers_with(*addresses, **options):
    callers = Callers(**options)
    await callers.apply({each: Entry(f"uid-{each}", HOSTS, f"team/{each}") for each in addresses}, is_whole=True)
    return callers


async def settle():
    for _ in range(5):
        await asyncio.sleep(0)


class PublicResolver:
    async def addresses(self, *_):
        return ["203.0.113.10"]  # Nothing dials it.


@pytest.fixture
async def stream():
    """Callers in which the address "a" has a real stream to HOST, with the Sandbox's end and the host's."""
    loop = asyncio.get_running_loop()
    callers = await callers_with("a")
    memory = Memory(loop.call_soon, max_accounts=10)
    memory.start_second(0)

    async def serve(connection):
        await connection.addresses_of(HOST)
        far = await connection.dial(["127.0.0.1"])
        await connection.relay(far, partial(connection.copy, near, far, far.send), near.send)

    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        client = stack.enter_context(socket.create_connection(listener.getsockname()))
        near = sockets._tuned(listener.accept()[0])
        for each in (listener, client, near):
            each.setblocking(False)
        port = listener.getsockname()[1]
        replica = Replica(callers, Reach(frozenset({(HOST, port)})), PublicResolver(), memory)
        Connection(replica, callers.at("a"), near, port).start(serve)
        host = stack.enter_context((await loop.sock_accept(listener))[0])
        host.send(b"first")
        assert await loop.sock_recv(client, 5) == b"first"
        yield callers, client, host
        await callers.apply({}, is_whole=True)
    assert memory.held_bytes == 0


@pytest.mark.parametrize(
    ("entries", "is_whole"),
    [
        pytest.param({"a": Entry("next", HOSTS)}, False, id="the next Sandbox has the same list"),
        pytest.param({"a": Entry("next", frozenset("*"))}, True, id="a new leader names the next Sandbox"),
        pytest.param({"a": None}, False, id="its Pod has ended"),
        pytest.param({}, True, id="a new leader does not know it"),
        pytest.param({"a": Entry("uid-a", frozenset())}, False, id="its list is narrowed"),
    ],
)
async def test_stream_is_reset_at_both_ends_before_a_change_is_confirmed(stream, entries, is_whole):
    callers, client, host = stream

    await callers.apply(entries, is_whole=is_whole)

    assert not callers.busy()
    for end in (client, host):
        end.settimeout(10)
        with pytest.raises(ConnectionResetError):
            end.recv(1)


async def test_stream_outlives_a_new_leader_and_a_wider_list(stream):
    callers, client, host = stream

    await callers.apply({"a": Entry("uid-a", frozenset("*"))}, is_whole=True)

    host.send(b"more")
    assert await asyncio.get_running_loop().sock_recv(client, 4) == b"more"


async def test_refusals_are_bounded_while_no_operator_takes_them():
    callers = await callers_with("a")
    for number in range(100):
        for address in ("a", f"unknown-{number}"):
            with pytest.raises(Refused):
                callers.admit(callers.at(address), f"name-{number}.test", 53)
    callers.start_second()

    assert len(callers.journal.unreported_refusals) == MAX_REFUSED
    assert list(callers._callers) == ["a"]


async def test_noise_does_not_hide_that_a_listed_host_is_out_of_reach():
    callers = await callers_with("a")
    for name in (*(f"noise-{number}.test" for number in range(20)), HOST):
        callers.refuse(callers.at("a"), f"{name}:443 {OUT_OF_REACH}", name, 443)

    assert callers.journal.unreported_refusals[MAX_REFUSED:] == [("uid-a", f"{HOST}:443 {OUT_OF_REACH}")]


@pytest.mark.parametrize(("seconds", "expected"), [(3, {"uid-late"}), (60, set())])
async def test_interruption_of_a_pod_that_is_not_known_yet_waits_for_it_but_not_for_the_next(seconds, expected):
    callers = Callers()
    callers.interrupt(callers.at("a"))
    for _ in range(seconds):
        callers.start_second()

    await callers.apply({"a": Entry("uid-late", HOSTS)}, is_whole=False)

    assert callers.unreported_starved == expected


async def test_sandbox_with_an_empty_list_has_lost_nothing():
    callers = Callers()
    await callers.apply({"a": Entry("uid-a", frozenset())}, is_whole=True)

    callers.interrupt(callers.at("a"))

    assert not callers.unreported_starved


async def test_log_covers_a_whole_list_despite_refusals_and_is_bounded_for_each_sandbox(capfd):
    callers = await callers_with("a", logs_hosts=True)
    names = [f"host-{number}.test" for number in range(3 * MAX_ALLOWED_HOSTS)]
    for name in names:
        callers.refuse(callers.at("a"), f"not {name}", name, 53)
    for name in names * 2:
        callers.log(callers.at("a"), "allowed", name, 443)
    await callers.apply({"a": Entry("next", HOSTS, "team/next")}, is_whole=False)
    callers.log(callers.at("a"), "allowed", names[0], 443)

    *lines, last = map(json.loads, capfd.readouterr().out.splitlines())
    assert [each["host"] for each in lines if each["event"] == "allowed"] == names[: 2 * MAX_ALLOWED_HOSTS]
    assert [number for number, each in enumerate(lines) if each["is_last"]] == [99, len(lines) - 1]
    assert last == {"sandbox": "team/next", "event": "allowed", "host": names[0], "port": 443, "is_last": False}


async def test_caller_beyond_its_burst_of_connections_waits_and_its_neighbour_does_not():
    callers = await callers_with("a", "b")
    for _ in range(1000):
        await callers.pace_connection(callers.at("a"))
    callers.start_second()

    tasks = [asyncio.create_task(callers.pace_connection(callers.at(each))) for each in "a" * 150 + "b"]
    await settle()

    assert [task.done() for task in tasks] == [True] * 100 + [False] * 50 + [True]
    for task in tasks:
        task.cancel()


async def test_connections_beyond_the_rate_are_served_in_the_order_of_their_arrival():
    callers = await callers_with("a")
    for _ in range(1000):
        await callers.pace_connection(callers.at("a"))
    order = []

    async def connect(name):
        await callers.pace_connection(callers.at("a"))
        order.append(name)

    waiting = asyncio.create_task(connect("early"))
    await settle()
    callers.start_second()
    await asyncio.gather(connect("late"), waiting)

    assert order == ["early", "late"]


@pytest.mark.parametrize(("endpoint", "is_blamed_on_gateway"), [((HOST, 9000), False), (("other.test", 8000), True)])
async def test_refused_port_is_out_of_reach_unless_the_host_is_an_endpoint_elsewhere(endpoint, is_blamed_on_gateway):
    callers = await callers_with("a")
    memory = Memory(asyncio.get_running_loop().call_soon, max_accounts=10)
    memory.start_second(0)
    replica = Replica(callers, Reach(frozenset({endpoint})), PublicResolver(), memory)

    async def serve(connection):
        with suppress(Refused):
            await connection.addresses_of(HOST)

    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()):
        Connection(replica, callers.at("a"), listener.accept()[0], 8000).start(serve)
        await until(lambda: callers.journal.unreported_refusals)

    ((_, refusal),) = callers.journal.unreported_refusals
    assert is_out_of_reach(refusal, HOSTS) == is_blamed_on_gateway
