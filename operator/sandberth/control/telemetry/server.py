"""The operator's own HTTP server: /livez, /readyz, /metrics.

Any Pod can reach it, so what one costs is bounded: no connection keeps another out, nor much memory.
"""

import asyncio
import time
from collections.abc import Callable
from functools import partial

from aiohttp import web
from prometheus_client.exposition import CONTENT_TYPE_LATEST

from sandberth.core.errors import SandberthError
from sandberth.kube.listening import listening_socket

Check = Callable[[], str | None]  # what is wrong, None when nothing is
_REST = 9  # times as long as an exposition took, before the next
_LONGEST_REST_SECONDS = 1.0  # whatever it took: who scrapes has little patience
_MOST_CONNECTIONS = 100
_SLOW_SECONDS = 10.0  # who has not taken an exposition by then is dropped
_PIECE_BYTES = 2**16


class Expositions:
    """Makes an exposition for whoever asks, a tenth of the time at most: any Pod can ask, and nothing else runs then.

    Those who ask while it rests share the next one. None is older than the question.
    """

    def __init__(self, make: Callable[[], bytes]) -> None:
        self._make = make
        self._due_s = 0.0
        self._next: asyncio.Task[bytes] | None = None

    async def newest(self) -> bytes:
        """Return one that is made from now on."""
        if self._next is None:
            self._next = asyncio.create_task(self._made())
        return await asyncio.shield(self._next)

    async def _made(self) -> bytes:
        await asyncio.sleep(self._due_s - time.monotonic())
        self._next = None  # from here on a question is for a later one
        began_s = time.monotonic()
        try:
            return self._make()
        finally:
            now_s = time.monotonic()
            self._due_s = now_s + min(_REST * (now_s - began_s), _LONGEST_REST_SECONDS)


class Server:
    """Answers probes from two checks, and scrapes from a text; `port` is the one it got."""

    def __init__(self, *, alive: Check, ready: Check, exposition: Callable[[], bytes]) -> None:
        self._expositions = Expositions(exposition)
        app = web.Application()
        app.router.add_get("/livez", partial(_answer, alive))
        app.router.add_get("/readyz", partial(_answer, ready))
        app.router.add_get("/metrics", self._metrics, allow_head=False)
        self._runner = web.AppRunner(app, access_log=None)
        self._listener: asyncio.Server | None = None
        self.port = 0

    async def start(self, host: str, port: int) -> None:
        """Listen; port 0 takes any free one. Raises SandberthError where the port is taken."""
        await self._runner.setup()
        loop = asyncio.get_running_loop()
        try:
            self._listener = await loop.create_server(self._connection, sock=listening_socket(host, port))
        except OSError as error:
            raise SandberthError(
                f"cannot listen on {host}:{port}; --metrics-port names another port: {error}"
            ) from error
        self.port = self._listener.sockets[0].getsockname()[1]

    async def stop(self) -> None:
        """Close the server."""
        if self._listener is not None:
            self._listener.close()
        await self._runner.cleanup()

    def _connection(self) -> asyncio.Protocol:
        """Return what serves a new connection; beyond the most the oldest make way, so that a probe always comes in."""
        server = self._runner.server
        assert server is not None  # noqa: S101
        for oldest in server.connections[: 1 - _MOST_CONNECTIONS]:
            if oldest.transport is not None:
                oldest.transport.abort()
        return server()

    async def _metrics(self, request: web.Request) -> web.StreamResponse:
        exposition = memoryview(await self._expositions.newest())
        response = web.StreamResponse(headers={"Content-Type": CONTENT_TYPE_LATEST})
        response.content_length = len(exposition)
        await response.prepare(request)
        try:
            async with asyncio.timeout(_SLOW_SECONDS):
                for start in range(0, len(exposition), _PIECE_BYTES):  # whole, each connection would hold a copy
                    await response.write(exposition[start : start + _PIECE_BYTES])
        except TimeoutError:
            if request.transport is not None:
                request.transport.abort()
        return response


async def _answer(check: Check, _: web.Request) -> web.Response:
    wrong = check()
    return web.Response(text="ok\n" if wrong is None else f"{wrong}\n", status=200 if wrong is None else 503)
