"""HTTP/1.1 keep-alive connections for short requests, one request at a time on each.

A request takes a third of the CPU that aiohttp needs (tests/bench/client_cost.py), which saves the operator over 10 %.
httptools parses responses. aiohappyeyeballs connects to hosts with several addresses.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext
from math import inf
from typing import NamedTuple, cast
from urllib.parse import urlsplit

import aiohappyeyeballs
import httptools

from sandberth import __version__
from sandberth.kube.api.kubeconfig import ClusterAccess, Login

COMMON_HEADERS: Mapping[str, str] = {
    "Accept-Encoding": "identity",  # Compressing large lists would cost the API server more than it saves.
    "User-Agent": f"sandberth/{__version__}",
}
_CONNECT_SECONDS = 10.0
# Reuse an idle connection for at most this long, because the API server and kubelets close it after 90 s.
_KEEP_ALIVE_SECONDS = 60.0
_NEXT_ADDRESS_SECONDS = 0.25  # The delay before trying a host's next address, as RFC 8305 recommends.
_DEFAULT_PORTS = {"http": 80, "https": 443}
_FIRST_FINAL_STATUS = 200  # 1xx responses are interim, and the final response follows them.
_REPEATABLE = frozenset({"GET", "PUT", "DELETE"})
_LENGTHS = frozenset({b"content-length", b"transfer-encoding"})
_CLOSED = "the server closed the connection"


class Response(NamedTuple):
    """A complete HTTP response, which may have an error status."""

    status: int
    content: bytes
    retry_after: str | None
    warnings: tuple[str, ...] = ()


class NoResponse(ConnectionError):  # noqa: N818 - The request may have succeeded, so "Error" would mislead.
    """The connection closed before the first byte of the response."""


class Connections:
    """Connection pool for one server, without proxy support. Requests above `limit` wait (0: unlimited)."""

    def __init__(self, access: ClusterAccess, limit: int, *, max_response_bytes: float = inf) -> None:
        url = urlsplit(access.server)
        self._prefix = url.path.rstrip("/")
        self._max_response_bytes = max_response_bytes
        headers = {"Host": url.netloc.rpartition("@")[2], **COMMON_HEADERS}
        self._headers = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        self._address = url.hostname or "", url.port or _DEFAULT_PORTS[url.scheme]
        self._certificate_host: str | None = None
        if url.scheme == "https":
            self._certificate_host = (access.server_hostname or url.hostname or "").rstrip(".")
        self._free: AbstractAsyncContextManager[None] = asyncio.Semaphore(limit) if limit else nullcontext()
        self._open: set[_Connection] = set()
        self._idle: list[_Connection] = []
        self._is_closed = False

    async def exchange(
        self,
        method: str,
        path: str,
        login: Login,
        headers: Mapping[str, str],
        content: bytes = b"",
        *,
        before: Callable[[], None] | None = None,
    ) -> Response:
        """Send a request. Raises OSError without a complete response, and ValueError for an invalid header.

        If the server has just closed a reused connection, a GET, PUT or DELETE is retried once on a new one. `before`
        runs once a connection is available, and can raise to prevent the request.
        """
        pairs = (*headers.items(), *login.headers)
        fields = "".join(f"{name}: {value}\r\n" for name, value in pairs)
        if not fields.count("\r") == fields.count("\n") == len(pairs):
            raise ValueError("a header contains a line break")
        head = (
            f"{method} {self._prefix}{path} HTTP/1.1\r\n{self._headers}{fields}Content-Length: {len(content)}\r\n\r\n"
        )
        request = head.encode() + content
        async with self._free:
            connection = self._take_idle(login.tls)
            if connection is not None:
                try:
                    return await self._exchange_on(connection, request, before)
                except NoResponse:
                    if method not in _REPEATABLE:
                        raise
            return await self._exchange_on(await self._connect(login.tls), request, before)

    async def _exchange_on(
        self, connection: "_Connection", request: bytes, before: Callable[[], None] | None
    ) -> Response:
        try:
            if before is not None:
                before()
            return await connection.exchange(request)
        finally:
            if connection.is_reusable:
                self._idle.append(connection)
            else:
                connection.abort()

    async def close(self) -> None:
        """Abort all connections, including those with requests in flight."""
        self._is_closed = True
        for connection in tuple(self._open):
            connection.abort()
        await asyncio.sleep(0)  # Give the event loop a chance to close the sockets.

    def _take_idle(self, tls: ssl.SSLContext | None) -> "_Connection | None":
        """Return the most recently used idle connection, closing those that expired or have another certificate."""
        oldest = asyncio.get_running_loop().time() - _KEEP_ALIVE_SECONDS
        while self._idle:
            connection = self._idle.pop()
            if connection.is_reusable and connection.idle_since_s > oldest and connection.tls is tls:
                return connection
            connection.abort()
        return None

    async def _connect(self, tls: ssl.SSLContext | None) -> "_Connection":
        self._check_open()
        loop = asyncio.get_running_loop()
        connection = _Connection(loop, self._open, self._max_response_bytes)
        connection.tls = tls
        context = None if self._certificate_host is None else tls or True
        async with asyncio.timeout(_CONNECT_SECONDS):
            addresses = await loop.getaddrinfo(*self._address, type=socket.SOCK_STREAM)
            connected = await aiohappyeyeballs.start_connection(
                addresses, happy_eyeballs_delay=_NEXT_ADDRESS_SECONDS, interleave=1
            )
            try:
                await loop.create_connection(
                    lambda: connection, sock=connected, ssl=context, server_hostname=self._certificate_host
                )
                self._check_open()
            except BaseException:
                # Abort the transport before closing its socket, because the event loop may still be waiting for the TLS
                # shutdown.
                connection.abort()
                connected.close()
                raise
        return connection

    def _check_open(self) -> None:
        if self._is_closed:
            raise ConnectionAbortedError("the client was closed")


class _Connection(asyncio.Protocol):
    """One HTTP connection that carries one request at a time. httptools calls the `on_...` methods while parsing."""

    def __init__(self, loop: asyncio.AbstractEventLoop, open_connections: "set[_Connection]", max_bytes: float) -> None:
        self.idle_since_s = 0.0
        self.tls: ssl.SSLContext | None = None
        self._loop = loop
        self._open = open_connections
        self._transport: asyncio.Transport | None = None
        self._parser = httptools.HttpResponseParser(self)
        # This future gets the server's response to the HTTP request in flight.
        self._response: asyncio.Future[Response] | None = None
        self._pieces: list[bytes] = []
        self._retry_after: str | None = None
        self._warnings: list[str] = []
        self._is_clean = False
        self._max_bytes = max_bytes
        self._received_bytes = 0  # The size of the current response so far, including its headers.
        self._has_length = False
        self._ends_with_connection = False

    async def exchange(self, request: bytes) -> Response:
        """Send a request and return its response. Raises OSError."""
        if self._transport is None or self._transport.is_closing():
            raise NoResponse(_CLOSED)
        self._is_clean = self._ends_with_connection = False
        self._received_bytes = 0
        self._response = self._loop.create_future()
        self._transport.write(request)
        return await self._response

    @property
    def is_reusable(self) -> bool:
        """Whether the connection can carry another request: the last response was complete and the socket is open."""
        return self._is_clean and self._transport is not None and not self._transport.is_closing()

    def abort(self) -> None:
        """Close the connection immediately."""
        if self._transport is not None:
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._is_clean = True
        self._open.add(self)

    def data_received(self, data: bytes) -> None:
        if self._response is None:  # The server sent data although no request is in flight.
            self.abort()
            return
        self._received_bytes += len(data)
        if self._received_bytes > self._max_bytes:
            self._finish(ConnectionError(f"the response is larger than {self._max_bytes // 2**20} MiB"))
            self.abort()
            return
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            self._finish(ConnectionError(f"the response is not HTTP: {error}"))
            self.abort()

    def on_message_begin(self) -> None:
        self._pieces, self._retry_after, self._warnings = [], None, []
        self._has_length = self._ends_with_connection = False
        self._is_clean = False  # If the server sends a second, unrequested response, do not reuse the connection.

    def on_header(self, name: bytes, value: bytes) -> None:
        name = name.lower()
        if name == b"retry-after":
            self._retry_after = value.decode("latin-1")
        elif name == b"warning":
            self._warnings.append(value.decode("utf-8", "replace"))
        elif name in _LENGTHS:
            self._has_length = True

    def on_headers_complete(self) -> None:
        self._ends_with_connection = not self._has_length and self._parser.get_status_code() >= _FIRST_FINAL_STATUS

    def on_body(self, piece: bytes) -> None:
        self._pieces.append(piece)

    def on_message_complete(self) -> None:
        status = self._parser.get_status_code()
        if status >= _FIRST_FINAL_STATUS and self._response is not None:
            self._is_clean = self._parser.should_keep_alive()
            self.idle_since_s = self._loop.time()
            self._finish(Response(status, b"".join(self._pieces), self._retry_after, tuple(self._warnings)))

    def connection_lost(self, error: Exception | None) -> None:
        self._open.discard(self)
        if not self._received_bytes:
            self._finish(NoResponse(_CLOSED))
        elif error is None and self._ends_with_connection:
            self.on_message_complete()
        else:
            self._finish(error or ConnectionError("the server closed the connection during its response"))

    def _finish(self, result: Response | Exception) -> None:
        # Free the response's buffers now, because the connection is in a reference cycle with its HTTP parser and would
        # keep them until a garbage collection.
        self._pieces = []
        waiting, self._response = self._response, None
        if waiting is None or waiting.done():
            return
        if isinstance(result, Exception):
            waiting.set_exception(result)
        else:
            waiting.set_result(result)
