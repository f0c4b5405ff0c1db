"""A reverse proxy in front of the API server that injects network faults and server errors.

The proxy forwards the caller's bearer token. It uses TLS if the server does, because kubeconfig credentials are sent
only over TLS. Watches are forwarded line by line, so that they can be stalled without a FIN, reset, or given extra
events.
"""

import asyncio
import socket
import ssl
import struct
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any, Self

import aiohttp
import msgspec
from aiohttp import web

from tests.long.chaos.calls import Call, call_of
from tests.long.chaos.rules import Fault, Rule, chosen
from tests.support.certificates import self_signed

_PASSED_ON = ("Authorization", "Accept", "Content-Type", "User-Agent")
_RST = struct.pack("ii", 1, 0)  # SO_LINGER with a timeout of 0 makes closing the socket send a TCP RST.
_PIECES_PER_SECOND = 10
LOOPBACK = "127.0.0.1"


class Watch:
    """A watch stream that the proxy is forwarding to a client."""

    def __init__(self, call: Call, request: web.Request, response: web.StreamResponse) -> None:
        self.call = call
        self.silent = False
        self._request = request
        self._response = response

    async def send(self, line: bytes) -> None:
        """Send the client a line that did not come from the API server."""
        await self._response.write(line + b"\n")

    def reset(self) -> None:
        reset(self._request)


class Proxy:
    """A fault-injecting proxy on one local port. Its `rules` may be replaced at any time, from any thread."""

    def __init__(self, server: str, tls: ssl.SSLContext | None, rng: Random) -> None:
        self.rules: Sequence[Rule] = ()
        self.standing_rules: Sequence[Rule] = ()  # These apply after `rules`, and `heal` keeps them.
        self.asked: Counter[tuple[str, str]] = Counter()  # Counts incoming requests by (verb, resource).
        # Counts the API server's responses by (verb, resource, status).
        self.answered: Counter[tuple[str, str, int]] = Counter()
        self.injected: Counter[str] = Counter()
        self.disturbed: Counter[str] = Counter()  # Counts the requests that a rule has hit, by resource.
        # `wrote_at` is the monotonic time of the last successful API write through this proxy.
        self.wrote_at = 0.0
        self.watches: set[Watch] = set()
        self.port = 0
        self._server = server
        self._tls = tls
        self._rng = rng
        self._session: aiohttp.ClientSession | None = None
        self._runner: web.AppRunner | None = None
        # Hanging requests are keyed by id(), because they are not hashable.
        self._holding: dict[int, web.Request] = {}
        self._deliveries: set[asyncio.Task[Any]] = set()

    @property
    def url(self) -> str:
        return f"{'https' if self._tls else 'http'}://{LOOPBACK}:{self.port}"

    async def __aenter__(self) -> Self:
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0, ssl=self._tls or True),
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=10),
            auto_decompress=False,
            cookie_jar=aiohttp.DummyCookieJar(),
        )
        app = web.Application(client_max_size=64 * 2**20)
        app.router.add_route("*", "/{path:.*}", self._handle)
        self._runner = web.AppRunner(
            app, access_log=None, handler_cancellation=True, keepalive_timeout=300, shutdown_timeout=0.5
        )
        await self._runner.setup()
        site = web.TCPSite(self._runner, LOOPBACK, self.port, ssl_context=_listening_tls() if self._tls else None)
        await site.start()
        self.port = self._runner.addresses[0][1]
        return self

    async def __aexit__(self, *_: object) -> None:
        self.heal()
        for watch in tuple(self.watches):
            watch.reset()
        if self._runner is not None:
            await self._runner.cleanup()
        if self._session is not None:
            await self._session.close()

    # --- Faults that are injected directly, without a rule ---

    def silence(self, resources: Sequence[str] = ()) -> int:
        """Make the open watches half-open, so that they get neither data nor a FIN. Return how many."""
        watches = self._open(resources)
        for watch in watches:
            watch.silent = True
        self.injected["silent watch"] += len(watches)
        return len(watches)

    def reset_watches(self, resources: Sequence[str] = ()) -> int:
        """Reset the connections of the open watches, and return their number."""
        watches = self._open(resources)
        for watch in watches:
            watch.reset()
        self.injected["reset watch"] += len(watches)
        return len(watches)

    async def inject_event(self, event: dict[str, Any], resources: Sequence[str] = ()) -> int:
        """Inject an event into the open watches, and return how many got it."""
        watches = self._open(resources)
        for watch in watches:
            await watch.send(msgspec.json.encode(event))
        self.injected[f"{event['type']} in a watch"] += len(watches)
        return len(watches)

    def heal(self) -> None:
        """End all faults: remove the rules and abort hanging requests."""
        self.rules = ()
        for request in tuple(self._holding.values()):
            reset(request)
        for watch in tuple(self.watches):
            if watch.silent:
                watch.reset()

    def _open(self, resources: Sequence[str]) -> list[Watch]:
        return [watch for watch in tuple(self.watches) if not resources or watch.call.resource in resources]

    # --- Request forwarding ---

    async def _handle(self, request: web.Request) -> web.StreamResponse:
        call = call_of(request.method, request.path, request.query)
        self.asked[call.verb, call.resource] += 1
        content = await request.read()
        rule = chosen([*self.rules, *self.standing_rules], call, self._rng, content)
        if rule is not None:
            self.injected[str(rule)] += 1
            self.disturbed[call.resource] += 1
            instead = await self._before(rule, request)
            if instead is not None:
                return instead
        if call.verb == "watch":
            return await self._pass_watch(request, call, rule)
        # Forward the request in its own task, so that it reaches the API server even if the client dies.
        late = rule if rule is not None and rule.fault is Fault.LATE else None
        delivery = asyncio.create_task(self._deliver(request, call, content, late.seconds if late else 0.0))
        self._deliveries.add(delivery)
        delivery.add_done_callback(self._delivered)
        if late:
            late.action()
            return _broken(request)
        try:
            answer, body = await asyncio.shield(delivery)
        except aiohttp.ClientError, OSError:
            return _broken(request)
        if rule is not None:
            instead = await self._after(rule, request, answer, body)
            if instead is not None:
                return instead
        return web.Response(status=answer.status, headers=_headers(answer), body=body)

    async def _before(self, rule: Rule, request: web.Request) -> web.StreamResponse | None:
        """Apply a fault before delivery. Return the response that ends the request, or None to continue."""
        match rule.fault:
            case Fault.DELAY:
                await asyncio.sleep(rule.seconds)
            case Fault.DROP:
                return _broken(request)
            case Fault.RESET:
                reset(request)
                return _broken(request)
            case Fault.STATUS:
                headers = {} if rule.retry_after_seconds is None else {"Retry-After": str(rule.retry_after_seconds)}
                body = msgspec.json.encode(rule.status_object())
                return web.Response(status=rule.status, body=body, headers=headers, content_type="application/json")
            case Fault.BLACKHOLE:
                return await self._hold(request)
            case Fault.TRAP:
                rule.action()
                return _broken(request)
        return None

    async def _after(
        self, rule: Rule, request: web.Request, answer: aiohttp.ClientResponse, body: bytes
    ) -> web.StreamResponse | None:
        """Apply a fault to the server's response. Return a replacement, or None to forward the original."""
        match rule.fault:
            case Fault.CUT:
                return _broken(request)
            case Fault.TRAP_AFTER:
                rule.action()
                return _broken(request)
            case Fault.UNHEARD:
                return await self._hold(request)
            case Fault.THROTTLE:
                response = web.StreamResponse(status=answer.status, headers=_headers(answer))
                await response.prepare(request)
                piece = max(1, rule.bytes_per_second // _PIECES_PER_SECOND)
                for start in range(0, len(body), piece):
                    await response.write(body[start : start + piece])
                    await asyncio.sleep(1 / _PIECES_PER_SECOND)
                return response
        return None

    async def _hold(self, request: web.Request) -> web.StreamResponse:
        """Keep a connection open and silent until the client leaves or the faults end."""
        self._holding[id(request)] = request
        try:
            await asyncio.Event().wait()
        finally:
            del self._holding[id(request)]
        return _broken(request)

    async def _deliver(
        self, request: web.Request, call: Call, content: bytes, after_seconds: float
    ) -> tuple[aiohttp.ClientResponse, bytes]:
        if after_seconds:
            await asyncio.sleep(after_seconds)
        async with self._send(request, content) as answer:
            body = await answer.read()
        self.answered[call.verb, call.resource, answer.status] += 1
        if call.is_write and answer.status < 300:
            self.wrote_at = time.monotonic()
        return answer, body

    def _delivered(self, delivery: asyncio.Task[Any]) -> None:
        self._deliveries.discard(delivery)
        if not delivery.cancelled():
            # Retrieve the task's exception, or asyncio logs it as never retrieved after a client disconnects.
            delivery.exception()

    async def _pass_watch(self, request: web.Request, call: Call, rule: Rule | None) -> web.StreamResponse:
        try:
            async with self._send(request, b"") as answer:
                response = web.StreamResponse(status=answer.status, headers=_headers(answer))
                await response.prepare(request)
                if rule is not None and rule.fault is Fault.CUT:
                    asyncio.get_running_loop().call_later(rule.seconds, reset, request)
                watch = Watch(call, request, response)
                self.watches.add(watch)
                try:
                    await self._pass_lines(watch, answer, request)
                finally:
                    self.watches.discard(watch)
                return response
        except aiohttp.ClientError, OSError:
            return _broken(request)

    async def _pass_lines(self, watch: Watch, answer: aiohttp.ClientResponse, request: web.Request) -> None:
        begun = b""
        try:
            async for chunk in answer.content.iter_any():
                whole, end, begun = (begun + chunk).rpartition(b"\n")
                if watch.silent:
                    break
                if end:
                    await watch.send(whole)
        except aiohttp.ClientError, OSError:
            if not watch.silent:
                raise
        if watch.silent:  # On a half-open connection, the client does not learn that the server closed the watch.
            await self._hold(request)
        elif begun:
            await watch.send(begun)

    def _send(self, request: web.Request, content: bytes) -> Any:
        assert self._session is not None
        headers = {name: request.headers[name] for name in _PASSED_ON if name in request.headers}
        return self._session.request(
            request.method,
            f"{self._server}{request.raw_path}",
            headers={**headers, "Accept-Encoding": "identity"},
            data=content or None,
            allow_redirects=False,
        )


def _listening_tls() -> ssl.SSLContext:
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    with tempfile.TemporaryDirectory() as folder:
        context.load_cert_chain(*self_signed(Path(folder), "proxy"))
    return context


def reset(request: web.Request) -> None:
    transport = request.transport
    if transport is None:
        return
    connection = transport.get_extra_info("socket")
    if connection is not None:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RST)
    transport.abort()


def _broken(request: web.Request) -> web.StreamResponse:
    """Close a client's connection without an answer."""
    if request.transport is not None:
        request.transport.abort()
    # aiohttp requires a response object, although the closed connection never carries it.
    return web.Response(status=502)


def _headers(answer: aiohttp.ClientResponse) -> dict[str, str]:
    kept = ("Content-Type", "Retry-After", "Warning")
    return {name: answer.headers[name] for name in kept if name in answer.headers}


class ProxyThread:
    """Runs a proxy in a background thread, for tests that have no event loop."""

    def __init__(self, proxy: Proxy) -> None:
        self.proxy = proxy
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="proxy", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        self._call(self.proxy.__aenter__())
        return self

    def __exit__(self, *_: object) -> None:
        self._call(self.proxy.__aexit__())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(timeout=10)
        self._loop.close()

    def silence(self, *resources: str) -> int:
        return int(self._call(_later(self.proxy.silence, resources)))

    def reset_watches(self, *resources: str) -> int:
        return int(self._call(_later(self.proxy.reset_watches, resources)))

    def inject_event(self, event: dict[str, Any], *resources: str) -> int:
        return int(self._call(self.proxy.inject_event(event, resources)))

    def heal(self) -> None:
        self._call(_later(self.proxy.heal))

    @contextmanager
    def injecting(self, *rules: Rule) -> Iterator[None]:
        """Apply these rules during a `with` block."""
        self.proxy.rules = rules
        try:
            yield
        finally:
            self.heal()

    def _call(self, coroutine: Any) -> Any:
        future: Future[Any] = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        return future.result(timeout=30)


async def _later(function: Any, *arguments: Any) -> Any:
    return function(*arguments)
