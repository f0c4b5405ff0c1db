"""A failure interrupts a Sandbox if it may be the gateway's fault, but not if an open Pod would have met it too."""

import socket
import time

import dns.message
import pytest

from tests.support.gateway import HOST, OWN_HOST, accept, client_hello, paused, read_until, response_of
from tests.support.mockhosts import BUSY_ADDRESS, DROPPING_ADDRESS, OWN_ADDRESS, REJECTING_ADDRESS

HARMFUL_PAUSE_SECONDS = 2.5


@pytest.fixture(scope="module", autouse=True)
def _firewalls(shared_bed):
    """Routes take the place of firewalls, one that answers with an ICMP error and one that stays silent."""
    addresses = (REJECTING_ADDRESS, DROPPING_ADDRESS)
    shared_bed.middle.configure(*(f"route add {each} via {shared_bed.hosts_address}" for each in addresses))
    shared_bed.outside.configure(f"route add prohibit {REJECTING_ADDRESS}", f"route add blackhole {DROPPING_ADDRESS}")
    shared_bed.outside.forward_packets()


@pytest.mark.parametrize("label", ["missing", "broken", "unanswered", "own", "rejecting", "dropping"])
def test_fault_of_the_host_or_its_domain_interrupts_nobody(bed, label):
    failures_before = bed.metric("sandberth_gateway_upstream_failures_total")

    assert bed.get("http", f"{label}.pypi.test")[0] == 502

    assert bed.operator.interrupted() == set()
    assert bed.metric("sandberth_gateway_upstream_failures_total") == failures_before + 1


@pytest.mark.parametrize("label", ["half-dead", "dual-stack"])
def test_dead_address_beside_a_working_one_interrupts_nobody(bed, label):
    hello = client_hello(f"{label}.pypi.test".encode())

    with bed.listen(443) as listener, bed.connect(443, hello), accept(listener) as host:
        assert read_until(host, hello) == hello

    assert bed.operator.interrupted() == set()


def test_lost_query_does_not_interrupt_a_client_that_has_ended_its_output(bed):
    with bed.send_request("http", "lossy.pypi.test") as stream:
        stream.shutdown(socket.SHUT_WR)
        assert response_of(stream)[0] == 200

    assert bed.operator.interrupted() == set()


def test_silent_nameserver_interrupts_the_sandbox_that_needed_it(bed):
    bed.allow(HOST, sandbox=12)

    with paused(bed.hosts):
        assert bed.get("http", "new.pypi.test")[0] == 502

    assert bed.operator.interrupted() == {"uid-11"}


def test_missing_route_of_the_replica_interrupts(bed):
    bed.middle.configure(f"route add unreachable {BUSY_ADDRESS}")

    assert bed.get("http", "busy.pypi.test")[0] == 502
    assert bed.operator.interrupted() == {"uid-11"}


def test_lost_host_interrupts_only_the_sandbox_that_it_has_answered(bed):
    bed.allow(OWN_HOST, sandbox=12)
    with bed.listen(443) as listener:
        for end in bed.open_stream(listener):
            end.close()
    bed.outside.configure(f"address delete {OWN_ADDRESS}/24 dev eth0", f"route add prohibit {OWN_ADDRESS}")

    answers = [bed.first_answer(443, client_hello(OWN_HOST.encode()), sandbox) for sandbox in (11, 12)]

    bed.outside.configure(f"route delete {OWN_ADDRESS}", f"address add {OWN_ADDRESS}/24 dev eth0")
    assert answers == [b"", b""]
    assert bed.operator.interrupted() == {"uid-11"}


def test_replica_without_cpu_interrupts_those_whose_lookup_or_connection_waited_too_long(bed):
    looking_up, giving_up, coming_late = 11, 12, 13
    bed.allow_each([giving_up, coming_late], HOST)
    query = dns.message.make_query(HOST, "A").to_wire()

    with bed.socket(looking_up, socket.SOCK_DGRAM) as asking:
        with paused(bed.gateway):
            asking.sendto(query, (bed.address, 53))
            with bed.connect(443, client_hello(HOST.encode()), giving_up):
                time.sleep(HARMFUL_PAUSE_SECONDS)
            late = bed.send_request("http", HOST, sandbox=coming_late)
        with late:
            assert response_of(late)[0] == 200
        asking.recv(512)

    assert bed.operator.interrupted() == {f"uid-{looking_up}", f"uid-{giving_up}"}
