"""Forwards plain HTTP, which aiohttp parses and writes anew. A shared server would obey a second Host header.

A connection carries one request. So it has one host, and holds no queue of requests that wait.
"""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any, cast

import aiohttp
from aiohttp import web
from aiohttp.connector import Connection as UpstreamConnection
from multidict import CIMultiDict, CIMultiDictProxy
from yarl import URL

from sandberth.gateway import metrics, sockets
from sandberth.gateway.budget import KIB
from sandberth.gateway.callers import Refused
from sandberth.gateway.connection import OPENING_SECONDS, Connection

_HOP_BY_HOP = ("Connection", "Keep-Alive", "Proxy-Connection", "TE", "Trailer", "Transfer-Encoding", "Upgrade")
_READ_BUFFER_BYTES = sockets.CHUNK_BYTES // 2  # aiohttp stops reading at twice this size.
_MAX_BYTES_OUTSIDE_BODY = 64 * KIB
_LINGERING_SECONDS = 2.0  # For so long, the body of a refused request is read, so that its sender sees the answer.
_QUIET = logging.Logger("quiet", logging.CRITICAL)  # noqa: LOG001 - Each bad request would log a traceback.


class _OneMessage(asyncio.Protocol):
    """Stands before aiohttp's parser, which would keep megabytes of headers, and queue further messages."""

    def __init__(self, parser: asyncio.Protocol) -> None:
        self._parser = parser
        self._bytes_outside_body = 0
        self.transport: asyncio.Transport
        self.body: aiohttp.StreamReader | None = None  # Its owner sets this once the headers are parsed.
        self.has_ended = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self._parser.connection_made(transport)

    def data_received(self, data: bytes) -> None:
        is_complete = self.body is not None and self.body.is_eof()
        if self.body is None or is_complete:
            if self._bytes_outside_body > _MAX_BYTES_OUTSIDE_BODY:
                self.transport.abort()
                return
            self._bytes_outside_body += len(data)
        if not is_complete:
            self._parser.data_received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self.has_ended.set()
        self._parser.connection_lost(exc)

    def pause_writing(self) -> None:
        self._parser.pause_writing()

    def resume_writing(self) -> None:
        self._parser.resume_writing()


class _BoundedResponse(aiohttp.ClientResponse):
    """A host's response, with the limits of a request. A tenant may own that host."""

    async def start(self, connection: UpstreamConnection) -> aiohttp.ClientResponse:
        if connection.transport is None or connection.protocol is None or connection.transport.is_closing():
            raise aiohttp.ServerDisconnectedError
        self.far_transport = connection.transport
        self.far = connection.transport.get_extra_info("socket")
        sockets.size_buffers(self.far, sockets.NARROW_BYTES)
        message = _OneMessage(connection.protocol)
        message.transport = connection.transport
        connection.transport.set_protocol(message)
        try:
            await super().start(connection)
        except BaseException:
            self.far_transport.abort()  # aiohttp's own close would wait for a host that does not read.
            raise
        message.body = self.content
        return self


def new_session() -> aiohttp.ClientSession:
    """Return the client for all hosts. Tenants share it, so it keeps neither cookies nor connections."""
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(limit=0, force_close=True, socket_factory=sockets.new_upstream),
        cookie_jar=aiohttp.DummyCookieJar(),
        timeout=aiohttp.ClientTimeout(total=None, sock_connect=sockets.CONNECT_SECONDS),
        skip_auto_headers=("Accept", "Accept-Encoding", "Content-Type", "User-Agent"),
        auto_decompress=False,
        read_bufsize=_READ_BUFFER_BYTES,
        response_class=_BoundedResponse,
    )


class Exchange:
    """The request of one connection, and its response."""

    def __init__(self, connection: Connection, session: aiohttp.ClientSession) -> None:
        self._connection = connection
        self._session = session
        self._handler: asyncio.Task[Any] | None = None
        server = web.Server(
            self._handle,
            handler_cancellation=True,
            access_log=None,
            logger=_QUIET,
            auto_decompress=False,
            read_bufsize=_READ_BUFFER_BYTES,
            keepalive_timeout=OPENING_SECONDS,  # This also limits the wait for the first request.
            lingering_time=_LINGERING_SECONDS,
        )
        self._message = _OneMessage(server())

    async def serve(self) -> None:
        loop = asyncio.get_running_loop()
        near = self._connection.near
        transport, _ = await loop.connect_accepted_socket(lambda: self._message, near.dup())
        try:
            await self._message.has_ended.wait()
        finally:
            transport.abort()
            if self._handler is not None and self._handler.cancel():
                await asyncio.wait([self._handler])
        await sockets.finish(near)

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        self._handler = asyncio.current_task()
        self._message.body = request.content
        response = web.StreamResponse()
        response.force_close()
        try:
            await self._forward(request, response)
        except Refused as error:
            return _own_response(403, f"Sandberth: {error}\n")
        except OSError, ValueError, aiohttp.ClientError:
            if response.prepared:
                self._connection.task.cancel()  # A body that was cut off must not look complete.
                raise asyncio.CancelledError from None
            metrics.UPSTREAM_FAILURES.inc()
            return _own_response(502, "Sandberth: the host cannot be reached\n")
        return response

    async def _forward(self, request: web.BaseRequest, response: web.StreamResponse) -> None:
        host = request.headers.get("Host", "").removesuffix(f":{self._connection.port}")
        addresses = await self._connection.addresses_of(host)
        if request.method == "CONNECT" or not request.rel_url.raw_path.startswith("/"):
            raise Refused("the gateway is no proxy; send the request to the host itself")
        if request.method == "OPTIONS" and request.headers.get("Max-Forwards") == "0":
            response.set_status(204)  # This asks only whether the gateway would serve the host.
            return
        answer = await self._send(request, addresses)
        try:
            response.set_status(answer.status, answer.reason)
            response.headers.extend(_end_to_end(answer.headers))
            await response.prepare(request)
            async for data in self._paced(answer.content):
                self._connection.widen_if_long(answer.far)
                await response.write(data)
        finally:
            answer.far_transport.abort()
            answer.close()

    async def _send(self, request: web.BaseRequest, addresses: list[str]) -> _BoundedResponse:
        headers = _end_to_end(request.headers)
        if headers.popall("Expect", None):
            await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        for address in addresses:
            origin = URL.build(scheme="http", host=address, port=self._connection.port)
            url = URL(f"{origin}{request.rel_url.raw_path_qs}", encoded=True)
            body = self._paced(request.content) if request.body_exists else None
            with suppress(aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError):
                sending = self._session.request(request.method, url, headers=headers, data=body, allow_redirects=False)
                return cast("_BoundedResponse", await sending)
        raise OSError("no address answers")

    async def _paced(self, body: aiohttp.StreamReader) -> AsyncIterator[bytes]:
        async for data in body.iter_chunked(_READ_BUFFER_BYTES * 2):
            await self._connection.pace(len(data))
            yield data


def _own_response(status: int, text: str) -> web.Response:
    response = web.Response(status=status, text=text)
    response.force_close()
    return response


def _end_to_end(headers: CIMultiDictProxy[str]) -> CIMultiDict[str]:
    kept = headers.copy()
    for name in _HOP_BY_HOP:
        kept.popall(name, None)
    return kept
