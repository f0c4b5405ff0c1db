"""Sizes the buffers of TCP sockets, and ends sockets so that the kernel keeps no data behind.

The kernel would grow each buffer to megabytes, which count against the memory limit. It doubles the sizes given here.
"""

import asyncio
import socket
import struct
from contextlib import suppress

from aiohappyeyeballs import AddrInfoType

from sandberth.gateway.budget import KIB

CHUNK_BYTES = 32 * KIB
CONNECT_SECONDS = 15.0
NARROW_BYTES = 32 * KIB  # This is fast within a cluster, and enough for a model's answer from anywhere.
WIDE_BYTES = 192 * KIB  # Linux's default for net.core.rmem_max allows little more.
_UNSERVED_BYTES = 8 * KIB
_BACKLOG = 4096
_KEEP_ALIVE_SECONDS = 60  # A client's own probes end here, and a NAT forgets a silent stream after some minutes.
_TCP_FIN_WAIT2 = 5
_TCP_CLOSE = 7


def new_listener(family: socket.AddressFamily, port: int) -> socket.socket:
    """Return a socket whose options every accepted connection inherits."""
    listener = socket.create_server(("", port), family=family, backlog=_BACKLOG)
    listener.setblocking(False)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _UNSERVED_BYTES)
    _tune(listener)
    return listener


def new_upstream(target: AddrInfoType) -> socket.socket:
    """Return a socket to a host. Size its buffers only once it is connected, or its window could never grow."""
    far = socket.socket(*target[:3])
    _tune(far)
    discard_on_close(far)  # It is closed only when the host has finished, or nobody waits for its answer.
    return far


def _tune(connection: socket.socket) -> None:
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _KEEP_ALIVE_SECONDS)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def size_buffers(connection: socket.socket, size_bytes: int) -> None:
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, size_bytes)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, size_bytes)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP, 2 * size_bytes)


def discard_on_close(connection: socket.socket) -> None:
    """Make closing drop what is unsent and reset the connection, so that the peer sees an error."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def is_closed(connection: socket.socket) -> bool:
    return _state_of(connection) == _TCP_CLOSE


def _state_of(connection: socket.socket) -> int:
    return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0]


async def finish(connection: socket.socket) -> None:
    """End the output, and wait until the peer has all of it. After a close, unsent data would be in no budget."""
    with suppress(OSError):
        connection.shutdown(socket.SHUT_WR)
    pause_seconds = 0.005
    while _state_of(connection) not in {_TCP_FIN_WAIT2, _TCP_CLOSE}:
        await asyncio.sleep(pause_seconds)
        pause_seconds = min(2 * pause_seconds, 1.0)


async def first_byte(connection: socket.socket) -> bytes:
    """Wait for the first byte, and leave it unread. It is empty if the peer has closed the connection."""
    with suppress(BlockingIOError):
        return connection.recv(1, socket.MSG_PEEK)
    loop = asyncio.get_running_loop()
    is_readable = asyncio.Event()
    loop.add_reader(connection, is_readable.set)
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(connection)
    return connection.recv(1, socket.MSG_PEEK)
