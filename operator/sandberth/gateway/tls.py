"""Relays a TLS stream, unopened, to the host that its ClientHello names. OpenSSL reads that name."""

import asyncio
import socket
import ssl
from contextlib import suppress
from typing import Any

import aiohappyeyeballs

from sandberth.gateway import metrics, sockets
from sandberth.gateway.callers import Refused
from sandberth.gateway.connection import OPENING_SECONDS, Connection

FIRST_BYTE = b"\x16"  # That of a handshake record.
_ACCESS_DENIED = b"\x15\x03\x03\x00\x02\x02\x31"  # A fatal alert.
_MAX_HELLO_BYTES = 2**15
_NEXT_ADDRESS_SECONDS = 0.25


def _note_name(session: Any, name: str | None, _: object) -> int:
    session.wanted_name = name or ""
    return ssl.ALERT_DESCRIPTION_ACCESS_DENIED  # This ends our own handshake, whose output nobody sees.


_READER = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
_READER.sni_callback = _note_name


async def read_hello(near: socket.socket) -> tuple[str, bytes]:
    """Return the server name of a ClientHello, or "" if there is none, and all bytes read."""
    incoming = ssl.MemoryBIO()
    session = _READER.wrap_bio(incoming, ssl.MemoryBIO(), server_side=True)
    hello = b""
    while len(hello) < _MAX_HELLO_BYTES:
        data = await asyncio.get_running_loop().sock_recv(near, _MAX_HELLO_BYTES - len(hello))
        if not data:
            raise ConnectionAbortedError
        hello += data
        incoming.write(data)
        try:
            session.do_handshake()
        except ssl.SSLWantReadError:
            continue
        except ssl.SSLError:
            break
    return getattr(session, "wanted_name", ""), hello


async def relay(connection: Connection) -> None:
    """Serve until the host has finished, or the Sandbox has reset the connection."""
    near = connection.near
    async with asyncio.timeout(OPENING_SECONDS):
        name, hello = await read_hello(near)
    try:
        far = await _dial(await connection.addresses_of(name), near.family, connection.port)
    except Refused:
        near.send(_ACCESS_DENIED)
        return
    except OSError:
        metrics.UPSTREAM_FAILURES.inc()
        raise
    with far:
        sockets.size_buffers(far, sockets.NARROW_BYTES)
        await asyncio.get_running_loop().sock_sendall(far, hello)
        del hello
        async with asyncio.TaskGroup() as group:
            upload = group.create_task(_upload(connection, far))
            await _copy(connection, far, source=far, target=near)
            await sockets.finish(near)
            upload.cancel()


async def _dial(addresses: list[str], family: socket.AddressFamily, port: int) -> socket.socket:
    targets = [(family, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (each, port)) for each in addresses]
    async with asyncio.timeout(sockets.CONNECT_SECONDS):
        return await aiohappyeyeballs.start_connection(
            targets, happy_eyeballs_delay=_NEXT_ADDRESS_SECONDS, socket_factory=sockets.new_upstream
        )


async def _upload(connection: Connection, far: socket.socket) -> None:
    await _copy(connection, far, source=connection.near, target=far)
    # A client that has only ended its output may still wait for a model's answer, for as long as that takes.
    is_gone = sockets.is_closed(connection.near)
    with suppress(OSError):
        far.shutdown(socket.SHUT_RDWR if is_gone else socket.SHUT_WR)


async def _copy(connection: Connection, far: socket.socket, *, source: socket.socket, target: socket.socket) -> None:
    """Copy one direction. Its failure leaves the other alone, which may still carry a server's last answer."""
    loop = asyncio.get_running_loop()
    with suppress(OSError):
        while data := await loop.sock_recv(source, sockets.CHUNK_BYTES):
            await connection.pace(len(data))
            connection.widen_if_long(far)
            await loop.sock_sendall(target, data)
            del data  # An idle stream would hold on to it.
