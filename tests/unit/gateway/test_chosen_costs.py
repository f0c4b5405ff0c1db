"""Work whose cost a Sandbox or a host can choose is bounded or metered. Calls are counted, because times vary."""

import cProfile
import socket
from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import dns.message
import dns.rrset
import h11
import pytest

from sandberth.gateway import blanks, lookups, plainhttp, tls
from sandberth.gateway.callers import Callers
from sandberth.gateway.nameserver import Nameserver
from sandberth.kube.gatewayfeed import Entry
from tests.support.gateway import client_hello

OWN_ADDRESS = "10.96.0.20"


def name_of(labels):
    return "a." * (labels - 1) + "test"


def addresses(count):
    return [f"203.0.113.{number}" for number in range(1, count + 1)]


def calls_in(profile):
    return sum(each.callcount for each in profile.getstats())


@pytest.fixture
async def answer(monkeypatch):
    """The nameserver's response to a datagram of a Sandbox that may reach *.test."""
    monkeypatch.setattr(Nameserver, "_listen", Mock())
    callers = Callers()
    await callers.apply({"a": Entry("uid", frozenset({"*.test"}))}, is_whole=True)
    nameserver = Nameserver(callers, OWN_ADDRESS)
    return lambda data: nameserver.answer(callers.at("a"), data)


@pytest.fixture
def resolve(monkeypatch):
    """Look a name up at a nameserver that has these addresses. Return those found, and the calls that this took."""

    async def run(name, found, meter=None):
        response = dns.message.make_response(dns.message.make_query(name, "A"))
        if found:
            response.answer.append(dns.rrset.from_text_list(f"{name}.", 30, "IN", "A", found))
        without_id = response.to_wire(want_shuffle=False)[2:]

        async def ask(_, query):
            return lookups._wire_of(query)[:2] + without_id

        monkeypatch.setattr(lookups, "_ask", ask)
        resolver = lookups.Resolver(["10.96.0.10"], is_ipv6=False)
        with cProfile.Profile() as profile:
            try:
                result = await resolver.addresses(name, "uid", meter or nullcontext())
            except OSError:
                result = []
        return result, calls_in(profile)

    return run


@pytest.mark.parametrize("labels", [2, 125])
@pytest.mark.parametrize("options", [{}, {"use_edns": True}, {"flags": 0}], ids=["plain", "EDNS", "no recursion"])
def test_response_is_what_dnspython_would_write(answer, labels, options):
    query = dns.message.make_query(name_of(labels).upper(), "A", **options)
    expected = dns.message.make_response(query, recursion_available=True)
    expected.use_edns(False)
    expected.answer.append(dns.rrset.from_text(query.question[0].name, 5, "IN", "A", OWN_ADDRESS))

    assert answer(query.to_wire()) == expected.to_wire()


def test_datagram_that_is_no_query_with_one_question_gets_no_response(answer):
    query = dns.message.make_query("model.test", "A").to_wire()
    two_questions = query[:4] + b"\0\2" + query[6:] + query[12:]
    update = query[:2] + b"\x28" + query[3:]
    truncated = [query[:size] for size in range(len(query))]

    for data in (two_questions, update, answer(query), *truncated):
        assert answer(data) is None, data


def test_own_query_is_what_dnspython_would_write():
    query = dns.message.make_query(name_of(125), "AAAA", payload=1232)

    assert lookups._wire_of(query) == query.to_wire()


@pytest.mark.parametrize("ending", ["", ".unlisted"])
def test_work_for_a_query_grows_only_linearly_with_its_labels(answer, ending):
    def calls(labels):
        query = dns.message.make_query(name_of(labels) + ending, "A").to_wire()
        with cProfile.Profile() as profile:
            assert answer(query)
        return calls_in(profile)

    assert calls(120) <= 2 * calls(60)


@pytest.mark.parametrize("found", [[], addresses(1)], ids=["no address", "an address"])
async def test_work_for_a_lookup_grows_only_linearly_with_its_labels(resolve, found):
    _, fewer_calls = await resolve(name_of(60), found)
    result, calls = await resolve(name_of(120), found)

    assert result == found
    assert calls <= 2 * fewer_calls


async def test_lookup_reads_only_the_first_of_many_addresses(resolve):
    _, fewer_calls = await resolve("model.test", addresses(25))
    result, calls = await resolve("model.test", addresses(230))

    assert result == addresses(20)
    assert calls <= 1.1 * fewer_calls


class RecordingMeter:
    """Notes for each call of the functions that it watches whether that was metered."""

    def __init__(self, monkeypatch):
        self._monkeypatch = monkeypatch
        self._is_running = False
        self.calls = set()

    async def __aenter__(self):
        self._is_running = True

    async def __aexit__(self, *_):
        self._is_running = False

    def watch(self, owner, name):
        function = getattr(owner, name)

        def watched(*arguments, **options):
            self.calls.add((name, self._is_running))
            return function(*arguments, **options)

        self._monkeypatch.setattr(owner, name, watched)

    def assert_all_metered(self, *names):
        assert self.calls == {(name, True) for name in names}


@pytest.fixture
def meter(monkeypatch):
    return RecordingMeter(monkeypatch)


def connection_that_receives(meter, *pieces):
    return Mock(caller=SimpleNamespace(meter=meter), port=80, receive=AsyncMock(side_effect=[*pieces, b""]))


async def test_response_of_a_nameserver_is_parsed_under_the_meter(meter, resolve):
    meter.watch(dns.message, "from_wire")
    meter.watch(dns.message.QueryMessage, "resolve_chaining")

    await resolve("model.test", addresses(1), meter)

    meter.assert_all_metered("from_wire", "resolve_chaining")


async def test_plain_request_is_checked_parsed_and_written_under_the_meter(meter):
    watched = {
        "next_event": h11.Connection,
        "receive_data": h11.Connection,
        "cut_after_many": blanks,
        "ends_with_many": blanks,
        "_write_head": plainhttp._Requests,
    }
    for name, owner in watched.items():
        meter.watch(owner, name)
    connection = connection_that_receives(meter, b"Host: a\r\nTransfer-Encoding: chunked\r\n\r\n", b"0\r\n\r\n")
    requests = plainhttp._Requests(connection, Mock())
    far, host = socket.socketpair()

    with far, host:
        far.setblocking(False)
        await requests.read_head(b"POST / HTTP/1.1\r\n")
        await requests.upload(far)

    meter.assert_all_metered(*watched)


async def test_client_hello_is_read_under_the_meter(meter):
    meter.watch(tls, "_name_in")
    hello = client_hello(b"model.test")

    await tls.serve(connection_that_receives(meter, hello[10:20]), hello[:10])

    meter.assert_all_metered("_name_in")
