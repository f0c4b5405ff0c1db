"""The HTTP session that kopf lists and watches with. It omits object versions that are already cached.

kopf starts a task for each object before it runs any filter. Known versions are common: every listed object after a
start, and the echo of each status write. This session decodes only their metadata.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any, cast

import aiohttp
import msgspec
from yarl import URL

from sandberth import __version__
from sandberth.kube.api.client import decoded
from sandberth.kube.api.kubeconfig import ClusterAccess, Login
from sandberth.kube.api.listing import decode_page, raw_key
from sandberth.kube.api.store import Store

_BOOKMARK = b'{"type":"BOOKMARK","object":{"metadata":{"resourceVersion":"%d"}}}'
_SHORTEST_WATCH_SECONDS = 0.2


class _Event(msgspec.Struct, gc=False):
    type: str
    object: msgspec.Raw


_decode_event = msgspec.json.Decoder(_Event).decode


class _FilteredWatch:
    """A watch's response body. Events for cached versions become bookmarks, so kopf still knows where to resume."""

    def __init__(self, body: aiohttp.StreamReader, store: Store[Any]) -> None:
        self._body = body
        self._store = store

    def __getattr__(self, name: str) -> Any:
        return getattr(self._body, name)

    async def iter_chunked(self, size: int) -> AsyncIterator[bytes]:
        """Yield whole lines only: half a line at the end of a watch would stop kopf."""
        opened_s, rest = time.monotonic(), b""
        async for chunk in self._body.iter_chunked(size):
            *lines, rest = (rest + chunk).split(b"\n")
            yield b"".join(self._filtered(line) + b"\n" for line in lines if line)
        # kopf reconnects without a pause, so wait here to avoid a hot loop if every watch is closed at once.
        await asyncio.sleep(opened_s + _SHORTEST_WATCH_SECONDS - time.monotonic())

    def _filtered(self, line: bytes) -> bytes:
        event = _decode_event(line)
        if event.type in {"ADDED", "MODIFIED"} and self._store.has_seen(key := raw_key(event.object)):
            return _BOOKMARK % key.resource_version
        return line


def session_for(
    access: ClusterAccess,
    login: Login,
    stores: Mapping[str, Store[Any]],
    listed: Callable[[str], None],
    before_request: Callable[[], None] = lambda: None,
) -> aiohttp.ClientSession:
    """Return kopf's HTTP session. `stores` is keyed by resource name. After a list, `listed` gets that name."""
    server = URL(access.server)
    origin = server.scheme, server.host, server.port

    class FilteredResponse(aiohttp.ClientResponse):
        async def json(self, **options: Any) -> Any:
            store = stores.get(self.url.name)
            if not self.ok:
                return await super().json(**options)
            if store is None:
                listed(self.url.name)
                return await super().json(**options)
            page = decode_page(await self.content.read())
            if not page.metadata.continue_token:
                listed(self.url.name)
            unknown = [decoded(bytes(raw)) for raw in page.items or () if not store.has_seen(raw_key(raw))]
            return {"metadata": msgspec.to_builtins(page.metadata), "items": unknown}

    async def send(request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
        before_request()
        request.server_hostname = access.server_hostname
        # Add the login to each request, because aiohttp also sends session headers to a proxy, without TLS. Only the
        # API server gets the token, not the target of a redirect.
        request.headers.extend(login.headers)
        if (request.url.scheme, request.url.host, request.url.port) != origin:
            request.headers.popall("Authorization", None)
        response = await handler(request)
        store = stores.get(request.url.name)
        if store is not None and response.ok and "watch" in request.url.query:
            response.content = cast("aiohttp.StreamReader", _FilteredWatch(response.content, store))
        return response

    headers = {"User-Agent": f"sandberth/{__version__} kopf", "Accept-Encoding": "identity"}
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(limit=0, ssl=login.tls or True),
        headers=headers,
        proxy=access.proxy,
        middlewares=[send],
        response_class=FilteredResponse,
    )
