"""HTTP server for /livez, /readyz and /metrics, shared by the operator, the reporters and the gateway.

It is the standard library's server, to keep the per-node reporter small. Each connection has a thread and serves one
request, whose answer is computed in the event loop. Any Pod can reach the server, so connections, request size, time
and CPU are limited.
"""

import asyncio
import io
import logging
import socket
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import CancelledError
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any

from sandberth.kube.listening import listening_socket

LOG = logging.getLogger(__name__)
Check = Callable[[], str | None]  # A health check returns a description of the problem, or None if healthy.
_Response = tuple[int, str, bytes]  # Status, content type and body.

_REQUEST_SECONDS = 5.0
_REQUEST_BYTES = 8192
_RESPONSE_SECONDS = 10.0
# The pause between two renderings of /metrics is this multiple of the time that the last rendering took.
_COOLDOWN_FACTOR = 9
# Generating /metrics blocks the event loop, so the server pauses before generating it again. The pause has this limit,
# so that waiting scrapes do not time out.
_MAX_COOLDOWN_SECONDS = 1.0
_TEXT = "text/plain; charset=utf-8"


class _Renderer:
    """Limits metrics rendering, which blocks the event loop, to a tenth of the time.

    Scrapes that arrive during the cooldown share the next result.
    """

    def __init__(self, render: Callable[[], bytes]) -> None:
        self._render = render
        self._due_s = 0.0
        self._next: asyncio.Task[bytes] | None = None

    async def fresh(self) -> bytes:
        """Return the /metrics text from a rendering that starts after this call, so that it is never stale."""
        if self._next is None:
            self._next = asyncio.create_task(self._render_when_due())
        return await asyncio.shield(self._next)

    async def _render_when_due(self) -> bytes:
        await asyncio.sleep(self._due_s - time.monotonic())
        self._next = None
        began_s = time.monotonic()
        try:
            return self._render()
        finally:
            now_s = time.monotonic()
            self._due_s = now_s + min(_COOLDOWN_FACTOR * (now_s - began_s), _MAX_COOLDOWN_SECONDS)


class ProbeServer:
    """Serves two health checks and the metrics. `start` sets `port`."""

    max_connections = 32
    metrics_content_type = "text/plain; version=0.0.4; charset=utf-8"

    def __init__(self, *, alive: Check, ready: Check, exposition: Callable[[], bytes]) -> None:
        self._checks = {"/livez": alive, "/readyz": ready}
        # Callers can set `documents` to serve JSON at paths other than /livez, /readyz and /metrics.
        self.documents: Callable[[str], bytes | None] = lambda _: None
        self.refuses: Callable[[str], bool] = lambda _: False  # Whether a client's IP address is turned away.
        self._metrics = _Renderer(exposition)
        self._listener: _Listener | None = None
        self.port = 0

    async def start(self, host: str, port: int) -> None:
        """Listen; port 0 selects a free port. Raises OSError if the port is in use."""
        sock = listening_socket(host, port)
        self._listener = _Listener(sock, self._response, self.refuses, self.max_connections)
        self.port = sock.getsockname()[1]

    async def stop(self) -> None:
        """Close the server and its connections without waiting for responses."""
        if self._listener is not None:
            self._listener.stop()
            self._listener = None

    async def _response(self, method: str, path: str) -> _Response:
        if method not in {"GET", "HEAD"}:
            return 405, _TEXT, b"GET only\n"
        try:
            if path == "/metrics":
                return 200, self.metrics_content_type, await self._metrics.fresh()
            if path in self._checks:
                problem = self._checks[path]()
                return (200, _TEXT, b"ok\n") if problem is None else (503, _TEXT, f"{problem}\n".encode())
            if (document := self.documents(path)) is not None:
                return 200, "application/json", document
        except Exception:
            LOG.exception("Cannot serve %s.", path)
            return 500, _TEXT, b"internal error\n"
        return 404, _TEXT, b"not found\n"


class _Listener(ThreadingTCPServer):
    """Accepts connections in the event loop, and keeps at most `limit` of them open."""

    daemon_threads = True

    def __init__(
        self,
        sock: socket.socket,
        respond: Callable[[str, str], Awaitable[_Response]],
        refuses: Callable[[str], bool],
        limit: int,
    ) -> None:
        super().__init__(sock.getsockname(), _Handler, bind_and_activate=False)
        self.socket.close()
        self.socket = sock
        self._respond = respond
        self._refuses = refuses
        self._limit = limit
        # The open connections, oldest first, each with the task that computes its response.
        self.connections: dict[socket.socket, asyncio.Task[Any] | None] = {}
        self._closing = threading.Lock()
        self.loop = asyncio.get_running_loop()
        sock.setblocking(False)
        self.loop.add_reader(sock.fileno(), self.handle_request)

    def stop(self) -> None:
        self.loop.remove_reader(self.socket.fileno())
        self.server_close()
        self._drop_oldest(keep=0)

    def verify_request(self, request: Any, client_address: Any) -> bool:  # noqa: ARG002 - The base class names it.
        return not self._refuses(client_address[0].removeprefix("::ffff:"))

    def process_request(self, request: Any, client_address: Any) -> None:
        # Drop the oldest, so that idle clients cannot use up the connections and lock out the kubelet's probes.
        self._drop_oldest(keep=self._limit - 1)
        with self._closing:
            self.connections[request] = None
        super().process_request(request, client_address)

    def close_request(self, request: Any) -> None:
        with self._closing:
            self.connections.pop(request, None)
            request.close()

    async def respond(self, connection: socket.socket, method: str, path: str) -> _Response:
        with self._closing:
            if connection not in self.connections:
                raise ConnectionAbortedError
            self.connections[connection] = asyncio.current_task()
        return await self._respond(method, path)

    def _drop_oldest(self, *, keep: int) -> None:
        """Wake the threads of the oldest connections, wherever they wait, so that they end."""
        with self._closing:
            while len(self.connections) > keep:
                oldest = next(iter(self.connections))
                if task := self.connections.pop(oldest):
                    task.cancel()
                with suppress(OSError):
                    oldest.shutdown(socket.SHUT_RDWR)


class _ShortRequest(io.BufferedReader):
    """Limits a request's size, because `http.server` would keep 6 MiB of headers for each connection."""

    def __init__(self, connection: socket.socket) -> None:
        super().__init__(connection.makefile("rb", buffering=0))
        self._left_bytes = _REQUEST_BYTES

    def readline(self, _: int | None = -1, /) -> bytes:
        line = super().readline(self._left_bytes)
        self._left_bytes -= len(line)
        if not line.endswith(b"\n"):
            raise ConnectionAbortedError
        return line


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _Listener

    def handle(self) -> None:
        self.connection.settimeout(_REQUEST_SECONDS)
        self.rfile.close()
        self.rfile = _ShortRequest(self.connection)
        # Drop a client that is too slow, sends too much, or has disconnected.
        with suppress(OSError, CancelledError):
            self.handle_one_request()

    def do_GET(self) -> None:
        responding = self.server.respond(self.connection, self.command, self.path.partition("?")[0])
        status, content_type, body = asyncio.run_coroutine_threadsafe(responding, self.server.loop).result()
        self.connection.settimeout(_RESPONSE_SECONDS)
        self.send_response_only(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Connection", "close")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)
        self.connection.shutdown(socket.SHUT_WR)
        self.connection.recv(1)  # Let the client close the connection first (RFC 9112, section 9.6).

    do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_GET  # noqa: N815 - `http.server` looks for these names.

    def log_message(self, *_: Any) -> None:
        pass
