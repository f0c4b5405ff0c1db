"""h11 needs quadratic time to reject a line with many blanks, so it never gets one. A body may have any number."""

import socket

import h11
import pytest

from tests.support.gateway import OWN_HOST, accept, read_all, read_until

HEAD = f"POST / HTTP/1.1\r\nHost: {OWN_HOST}\r\n".encode()
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
BLANKS = b" \t" * 64
# These lines are valid, so only a gateway that keeps them from h11 refuses them.
HEADERS = {"one line": b"X:%sa\r\n" % BLANKS, "folded": b"X:%s a\r\n" % (b"\r\n " * 50)}


@pytest.mark.parametrize("kind", HEADERS)
def test_head_with_many_blanks_is_refused(bed, kind):
    assert bed.first_answer(80, HEAD + HEADERS[kind] + b"\r\n")[9:12] == b"400"


@pytest.mark.parametrize(
    "ending", [b"0;%sa\r\n\r\n" % BLANKS, b"0\r\n%s\r\n" % HEADERS["one line"]], ids=["extension", "trailer"]
)
def test_chunked_body_is_cut_off_at_a_line_with_many_blanks(bed, ending):
    begun = HEAD + CHUNKED + b"1\r\nx\r\n"

    with bed.listen(80) as listener, bed.connect(80, begun) as client, accept(listener) as host:
        read_until(host, b"x\r\n")
        client.sendall(ending)
        client.shutdown(socket.SHUT_WR)

        assert read_all(host) == b""


@pytest.mark.parametrize(
    "framing",
    [b"Content-Length: %(size)d\r\n\r\n%(body)s", CHUNKED + b"%(size)x\r\n%(body)s\r\n0\r\n\r\n"],
    ids=["length", "chunks"],
)
def test_body_with_many_blanks_arrives_whole(bed, framing):
    body = b"".join(b" " * count + b"x" + b"\r\n" * count for count in range(200)) + BLANKS
    request = HEAD + framing % {b"size": len(body), b"body": body}

    with bed.listen(80) as listener, bed.connect(80, request) as client, accept(listener) as host:
        client.shutdown(socket.SHUT_WR)
        parser = h11.Connection(h11.SERVER)
        parser.receive_data(read_all(host))

    _, *pieces, end = iter(parser.next_event, h11.NEED_DATA)
    assert b"".join(each.data for each in pieces) == body
    assert isinstance(end, h11.EndOfMessage)
