"""Tests that the event loop closes the file descriptor of a failed connection only once."""

import asyncio
import os
import socket
import ssl
import struct

import pytest

from sandberth.kube import eventloop


def test_socket_is_closed_and_gives_up_its_file_descriptor_after_a_reset_during_the_tls_handshake():
    with socket.create_server(("127.0.0.1", 0)) as server:
        ours = socket.create_connection(server.getsockname())
        with server.accept()[0] as theirs:
            theirs.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    descriptor = ours.fileno()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)

    async def connect():
        await asyncio.get_running_loop().create_connection(asyncio.Protocol, sock=ours, ssl=tls, server_hostname="a")

    with pytest.raises(ConnectionError):
        eventloop.run(connect())

    assert ours.detach() == -1
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(descriptor)
