"""The HTTP session that kopf lists and watches with."""

import asyncio
import time
from collections.abc import Callable, Mapping
from math import inf
from typing import Any
from weakref import WeakSet

import aiohttp
from yarl import URL

from sandberth import __version__
from sandberth.kube import names
from sandberth.kube.api.kubeconfig import ClusterAccess, Login
from sandberth.kube.api.logins import COMMON_HEADERS

_MIN_WATCH_INTERVAL_SECONDS = 0.2


class KopfRequests:
    """A middleware that follows kopf's requests. It calls `listed` with a resource's name after each whole list.

    kopf needs seconds for a list of thousands of objects, and delivers nothing new meanwhile. So if the cache was just
    filled, kopf's first list request is rewritten to match no object, and to ask for the cache's resourceVersion. kopf
    gets an empty list at once, and starts its watch at that version.
    """

    def __init__(self, listed: Callable[[str], None], cached_versions: Mapping[str, int]) -> None:
        self._listed = listed
        self._cached_versions = dict(cached_versions)
        self._listing: set[str] = set()
        self._opened_s: dict[str, float] = {}
        self.tasks: WeakSet[asyncio.Task[Any]] = WeakSet()  # The tasks that have sent a request.

    async def __call__(self, request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
        if task := asyncio.current_task():
            self.tasks.add(task)
        if "watch" in request.url.query:
            await self._before_watch(request.url.name)
        else:
            self._before_list(request)
        return await send(request)

    def _before_list(self, request: aiohttp.ClientRequest) -> None:
        resource = request.url.name
        if version := self._cached_versions.pop(resource, None):
            request.url = _empty_list(request.url, version)
        else:
            self._listing.add(resource)

    async def _before_watch(self, resource: str) -> None:
        if resource in self._listing:  # kopf watches as soon as it has the last page.
            self._listing.remove(resource)
            self._listed(resource)
        # kopf reconnects without a pause, which would be a hot loop if every watch is closed at once.
        not_before_s = self._opened_s.get(resource, -inf) + _MIN_WATCH_INTERVAL_SECONDS
        await asyncio.sleep(not_before_s - time.monotonic())
        self._opened_s[resource] = time.monotonic()


def _empty_list(url: URL, version: int) -> URL:
    """Return the URL of a list at `version` that matches no object.

    It selects a name, and a namespace if the resource is namespaced, so that the API server looks up only one key.
    """
    if url.name in {names.SANDBOXES, names.SANDBOXPOOLS}:
        url = url.parent / "namespaces" / "default" / url.name
    return url.with_query(fieldSelector="metadata.name=-", resourceVersion=version, resourceVersionMatch="Exact")


def session_for(
    access: ClusterAccess, login: Login, *middlewares: aiohttp.ClientMiddlewareType
) -> aiohttp.ClientSession:
    """Return a session that reaches the API server as the kubeconfig says."""
    server = URL(access.server)
    origin = (server.scheme, server.host, server.port)

    async def log_in(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
        request.server_hostname = access.server_hostname
        # Add the login to each request, because aiohttp also sends session headers to a proxy, without TLS. Only the
        # API server gets the token, not the target of a redirect.
        request.headers.extend(login.headers)
        if (request.url.scheme, request.url.host, request.url.port) != origin:
            request.headers.popall("Authorization", None)
        return await send(request)

    tls = True if login.tls is None else login.tls  # True selects aiohttp's default verification.
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(limit=0, ssl=tls),
        headers={**COMMON_HEADERS, "User-Agent": f"sandberth/{__version__} kopf"},
        proxy=access.proxy,
        middlewares=[*middlewares, log_in],
    )
