"""A plain answer that was cut off never looks complete to the client, which here is Python's http.client."""

import http.client
from contextlib import contextmanager, suppress

import pytest

from tests.support.gateway import HOST, OWN_HOST, accept, gateway_bed, read_until, reset

CUT_OFF = (http.client.IncompleteRead, ConnectionResetError)
GET = f"GET / HTTP/1.1\r\nHost: {OWN_HOST}\r\n\r\n".encode()
POST = f"POST / HTTP/1.1\r\nHost: {OWN_HOST}\r\nContent-Length: 1\r\n\r\nx".encode()
# These end the head of an answer. Only the end of the connection ends a body without framing.
LENGTH = b"Content-Length: 100\r\n\r\n"
CHUNKS = b"Transfer-Encoding: chunked\r\n\r\n64\r\n"
NO_FRAMING = b"\r\n"


@contextmanager
def half_an_answer(bed, request, framing):
    """Give the client's socket, the host's, and a response of which half the body has been sent."""
    with bed.listen(80) as listener, bed.connect(80, request) as client, accept(listener) as host:
        read_until(host, b"\r\n\r\nx" if request.startswith(POST) else b"\r\n\r\n")
        host.sendall(b"HTTP/1.1 200 OK\r\n" + framing + b"x" * 50)
        with http.client.HTTPResponse(client) as response:
            response.begin()
            yield client, host, response


@pytest.mark.parametrize("framing", [LENGTH, CHUNKS], ids=["length", "chunks"])
def test_answer_is_incomplete_if_the_host_closes_early(bed, framing):
    with half_an_answer(bed, GET, framing) as (_, host, response):
        host.close()

        with pytest.raises(CUT_OFF):
            response.read()


@pytest.mark.parametrize("version", [b"1.0", b"1.1"])
def test_reset_of_the_host_reaches_the_client(bed, version):
    with half_an_answer(bed, GET.replace(b"1.1", version), NO_FRAMING) as (_, host, response):
        reset(host)

        with pytest.raises(ConnectionResetError):
            response.read()


def test_reset_of_the_host_reaches_the_client_if_an_upload_meets_it_first(bed):
    """Linux reports a reset only once, so the download then sees a clean end."""
    unfinished = POST.replace(b"Length: 1", b"Length: 2")
    with half_an_answer(bed, unfinished, NO_FRAMING) as (client, host, response):
        host.settimeout(0.3)
        with suppress(TimeoutError):  # Once all buffers are full, the gateway stops reading from the host.
            while True:
                host.sendall(bytes(2**16))
        reset(host)
        client.sendall(b"x")
        bed.operator.change({})  # This takes the gateway longer than forwarding the byte.

        with pytest.raises(ConnectionResetError):
            response.read()


@pytest.mark.parametrize(
    ("before", "meanwhile"),
    [(POST + GET, b""), (POST, GET), (GET, GET.replace(OWN_HOST.encode(), HOST.encode()))],
    ids=["pipelined", "sent meanwhile", "for another host"],
)
def test_answer_to_the_next_request_does_not_fill_up_a_short_body(bed, before, meanwhile):
    with half_an_answer(bed, before, LENGTH) as (client, host, response):
        with suppress(ConnectionError):
            client.sendall(meanwhile)
        host.close()

        with pytest.raises(CUT_OFF):
            response.read()


def test_narrower_list_resets_an_answer(bed):
    with half_an_answer(bed, GET, NO_FRAMING) as (_, _, response):
        bed.allow(HOST)

        with pytest.raises(ConnectionResetError):
            response.read()


def test_killed_replica_resets_an_answer(tmp_path):
    with gateway_bed(tmp_path) as bed:
        bed.allow(OWN_HOST)
        with half_an_answer(bed, GET, NO_FRAMING) as (_, _, response):
            bed.gateway.kill()

            with pytest.raises(ConnectionResetError):
                response.read()
