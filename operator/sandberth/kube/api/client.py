"""Client for one API server and one user: requests, watches and websockets.

The client does not cache, and callers decide about retries. The client itself repeats a request once in two cases:
after a 401 for an expired login, and if a keep-alive connection closes on a GET, PUT or DELETE (never POST or PATCH).

Short requests use `connections`, which needs less CPU. Streams, websockets and proxied requests use aiohttp.
"""

import asyncio
import re
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager
from datetime import datetime
from email.utils import parsedate_to_datetime
from typing import Any, Self, cast
from urllib.parse import quote, urlencode

import aiohttp
import msgspec
from aiohttp.connector import Connection
from yarl import URL

from sandberth.kube.api.connections import COMMON_HEADERS, Connections
from sandberth.kube.api.errors import ApiError, IdleStream, Unreachable
from sandberth.kube.api.kubeconfig import ClusterAccess, Login
from sandberth.kube.api.paths import JSON, MERGE_PATCH, resource_of
from sandberth.kube.api.websocket import PingingWebSocket

Params = Mapping[str, str | int]
Answered = Callable[[str, str, int, float], None]
"""Called for each response with RBAC verb, path, status (0: none) and seconds until the response or stream start."""
Pairs = Sequence[tuple[str, str]]
"""Query parameters as (name, value) pairs, so that a name can be repeated."""

_CONNECT_SECONDS = 10.0
_CLOSE_SECONDS = 2.0
# A kubelet's error message for an exec request that lacks the websocket Upgrade header.
_NO_UPGRADE = "Upgrade request required"
_FIRST_REDIRECT = 300
_VERBS = {"GET": "get", "POST": "create", "PUT": "update", "PATCH": "patch", "DELETE": "delete"}


def decoded(content: bytes) -> Any:
    """Decode JSON. Raises ValueError for invalid JSON and RecursionError for too deep nesting."""
    return msgspec.json.decode(content)


def _encoded(body: Any) -> bytes:
    """Encode a request body as JSON. Raises TypeError for a value that JSON cannot hold."""
    try:
        return msgspec.json.encode(body, enc_hook=_builtin)
    except (UnicodeEncodeError, RecursionError) as error:
        raise TypeError(str(error)) from error


def _builtin(value: object) -> object:
    """Convert a subclass of str or int, such as numpy.str_, because msgspec encodes only the exact types."""
    if isinstance(value, str | int):
        return str.__str__(value) if isinstance(value, str) else int(value)
    raise TypeError(f"Type is not JSON serializable: {type(value).__name__}")


def whole_object(document: Any, method: str, path: str) -> dict[str, Any]:
    """Return the response if it is a Kubernetes object. Raise Unreachable for anything else, such as a proxy's page."""
    metadata = document.get("metadata") if isinstance(document, dict) else None
    if not isinstance(metadata, dict) or not isinstance(metadata.get("resourceVersion"), str):
        raise Unreachable(method, path, ValueError("the response is not an object"))
    return cast("dict[str, Any]", document)


class Client:
    """An API client with at most `connections` connections (0: unlimited). Use it as an async context manager.

    Methods raise ApiError for an error response. They raise Unreachable without a complete response; a write may then
    have been executed. `before_write` runs after all waiting, just before a write is sent, and can raise to prevent it.
    `answered` is called for every response.
    """

    def __init__(
        self,
        access: ClusterAccess,
        *,
        connections: int = 100,
        timeout_seconds: float = 30.0,
        before_write: Callable[[], None] | None = None,
        answered: Answered | None = None,
    ) -> None:
        self.access = access
        self._answered = answered
        self._before_write = before_write
        self._limit = connections
        self._timeout_seconds = timeout_seconds
        # The pool of direct connections to the API server, or None if requests go through a proxy.
        self._connections: Connections | None = None
        self._session: aiohttp.ClientSession | None = None
        self._streams: set[aiohttp.ClientResponse] = set()
        self._logging_in = asyncio.Lock()

    async def __aenter__(self) -> Self:
        # An asyncio lock belongs to one event loop, and each `async with` on this client may run in a different loop.
        self._logging_in = asyncio.Lock()
        self._connections = None if self.access.proxy else Connections(self.access, self._limit)
        self._session = aiohttp.ClientSession(
            connector=_Connector(self._before_write, limit=self._limit),
            cookie_jar=aiohttp.DummyCookieJar(),
            headers=COMMON_HEADERS,
            ws_response_class=PingingWebSocket,
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._connections is not None:
            await self._connections.close()
        for response in tuple(self._streams):
            # Close each streamed response, because closing only the aiohttp session would leave its reader waiting
            # forever.
            response.close()
        if self._session is not None:
            await self._session.close()

    @property
    def is_closed(self) -> bool:
        """Whether the client is outside its `async with` block."""
        return self._session is None or self._session.closed

    async def request(
        self,
        method: str,
        path: str,
        *,
        params: Params | None = None,
        body: Any = None,
        content_type: str = JSON,
        warnings: list[str] | None = None,
    ) -> dict[str, Any]:
        """Send one request; return the decoded response."""
        content = await self.send(method, path, params=params, body=body, content_type=content_type, warnings=warnings)
        try:
            return cast("dict[str, Any]", decoded(content))
        except (ValueError, RecursionError) as error:
            raise Unreachable(method, path, error) from error

    async def send(
        self,
        method: str,
        path: str,
        *,
        params: Params | None = None,
        body: Any = None,
        content_type: str = JSON,
        timeout_seconds: float | None = None,
        accept: str = JSON,
        warnings: list[str] | None = None,
    ) -> bytes:
        """Send one request; return the bytes of its response. The server's warnings are appended to `warnings`."""
        seconds = self._timeout_seconds if timeout_seconds is None else timeout_seconds
        headers = {"Accept": accept} if body is None else {"Accept": accept, "Content-Type": content_type}
        content = b"" if body is None else _encoded(body)
        if self._connections is None:
            limits = aiohttp.ClientTimeout(total=seconds, sock_connect=_CONNECT_SECONDS)
            async with self._response(method, path, params, limits=limits, headers=headers, content=content) as proxied:
                if warnings is not None:
                    warnings += map(_warning_text, proxied.headers.getall("Warning", ()))
                return await proxied.read()
        target = path + _query(params)
        login = await self.login()
        is_renewed = False
        while True:
            before = None if method == "GET" else self._before_write
            began = time.monotonic()
            try:
                async with asyncio.timeout(seconds):
                    response = await self._connections.exchange(method, target, login, headers, content, before=before)
            except (OSError, ValueError) as error:
                # An invalid host name or bearer token raises ValueError when the request is built or sent.
                self._record_response(method, path, params, 0, began)
                raise Unreachable(method, path, error) from error
            self._record_response(method, path, params, response.status, began)
            if response.status < _FIRST_REDIRECT:
                if warnings is not None:
                    warnings += map(_warning_text, response.warnings)
                return response.content
            rejection = ApiError.from_response(response.status, response.content, response.retry_after)
            login, is_renewed = await self._next_login(rejection, login, is_renewed=is_renewed), True

    async def get(self, path: str, params: Params | None = None) -> dict[str, Any]:
        """Return one object. Without a resourceVersion in `params` the read is consistent."""
        return await self.request("GET", path, params=params)

    async def list(
        self, path: str, params: Params | None = None, *, timeout_seconds: float | None = 60.0, accept: str = JSON
    ) -> bytes:
        """Return one page of a list as undecoded JSON, because each kind needs different fields."""
        return await self.send("GET", path, params=params, timeout_seconds=timeout_seconds, accept=accept)

    async def post(self, path: str, body: Any, params: Params | None = None) -> dict[str, Any]:
        """Create an object; return it as stored."""
        return await self.request("POST", path, params=params, body=body)

    async def put(self, path: str, body: Any, params: Params | None = None) -> dict[str, Any]:
        """Replace an object. If the body has a resourceVersion, the stored object must still have that version."""
        return await self.request("PUT", path, params=params, body=body)

    async def patch(
        self, path: str, body: Any, content_type: str = MERGE_PATCH, params: Params | None = None
    ) -> dict[str, Any]:
        """Patch an object and return it as stored."""
        return await self.request("PATCH", path, params=params, body=body, content_type=content_type)

    async def delete(
        self,
        path: str,
        *,
        uid: str | None = None,
        resource_version: int | None = None,
        propagation: str | None = None,
        grace_seconds: int | None = None,
    ) -> None:
        """Delete an object.

        `uid` and `resource_version` are preconditions. A mismatch raises ApiError with `.conflict`.
        """
        options: dict[str, Any] = {"apiVersion": "v1", "kind": "DeleteOptions"}
        preconditions = {} if uid is None else {"uid": uid}
        if resource_version is not None:
            preconditions["resourceVersion"] = str(resource_version)
        if preconditions:
            options["preconditions"] = preconditions
        if propagation is not None:
            options["propagationPolicy"] = propagation
        if grace_seconds is not None:
            options["gracePeriodSeconds"] = grace_seconds
        content = await self.send("DELETE", path, body=options)
        # Check only that the response starts like a JSON object, because no caller needs it decoded.
        if not content.startswith(b"{"):
            raise Unreachable("DELETE", path, ValueError("the response is not an object"))

    async def watch_lines(
        self, path: str, params: Params | None = None, *, idle_seconds: float = 90.0
    ) -> AsyncGenerator[bytes, None]:
        """Yield each JSON line of a watch until the server ends it.

        Raises IdleStream after `idle_seconds` without data. An incomplete last line is dropped. Use
        `contextlib.aclosing` to close the connection immediately on an early exit.
        """
        query: Params = {**(params or {}), "watch": "true"}
        begun: list[bytes] = []  # The chunks received so far of the watch's current JSON line.
        async with aclosing(self.stream(path, query, idle_seconds=idle_seconds)) as chunks:
            async for chunk in chunks:
                head, *rest = chunk.split(b"\n")
                begun.append(head)
                if rest:
                    yield b"".join(begun)
                    *whole, last = rest
                    for line in whole:
                        yield line
                    begun = [last]

    async def server_time(self, path: str) -> datetime | None:
        """Return the Date header of the response to a GET, in whole seconds. A proxy may have removed it."""
        limits = aiohttp.ClientTimeout(total=None, sock_connect=_CONNECT_SECONDS)
        async with self._response("GET", path, None, limits=limits, headers={"Accept": JSON}) as response:
            await response.read()
            return parsedate_to_datetime(response.headers["Date"]) if "Date" in response.headers else None

    async def stream(
        self,
        path: str,
        params: Params | None = None,
        *,
        idle_seconds: float | None = None,
        accept: str = JSON,
        opened: Callable[[], None] | None = None,
    ) -> AsyncGenerator[bytes, None]:
        """Yield the response bytes as they arrive. Use `aclosing` as with `watch_lines`.

        Raises IdleStream after `idle_seconds` without data; None waits forever. `opened` is called once the server has
        accepted the request.
        """
        limits = aiohttp.ClientTimeout(total=None, sock_connect=_CONNECT_SECONDS, sock_read=idle_seconds)
        async with self._response("GET", path, params, limits=limits, headers={"Accept": accept}) as response:
            if opened is not None:
                opened()
            self._streams.add(response)
            try:
                async for chunk in response.content.iter_any():
                    yield chunk
            finally:
                self._streams.discard(response)

    @asynccontextmanager
    async def websocket(self, path: str, query: Pairs, *, protocols: Sequence[str]) -> AsyncIterator[PingingWebSocket]:
        """Open a websocket with the first of `protocols` that the server supports.

        It sends pings while it is open, and ends with an ERROR message if the peer vanishes; see `PingingWebSocket`.
        """
        session, url = self._open_session(), URL(f"{self.access.server}{path}{_query(query)}", encoded=True)
        login = await self.login()
        socket: aiohttp.ClientWebSocketResponse | None = None
        is_renewed = False
        while socket is None:
            try:
                socket = await session.ws_connect(
                    url,
                    protocols=protocols,
                    headers=login.headers,
                    ssl=login.tls or True,
                    autoping=False,
                    timeout=aiohttp.ClientWSTimeout(ws_close=_CLOSE_SECONDS),
                    proxy=self.access.proxy,
                    server_hostname=self.access.server_hostname,
                )
            except aiohttp.WSServerHandshakeError as error:
                if error.status == 401 and not is_renewed and (fresh := await self._renewed(login)) != login:
                    login, is_renewed = fresh, True
                    continue
                # Do not chain `error`: it contains the exec URL, whose command may hold secrets.
                raise await self._upgrade_error(path, query, error.status) from None
            except (aiohttp.ClientError, OSError) as error:
                cause = _redacted(error)
                raise Unreachable("GET", path, cause) from cause
        assert isinstance(socket, PingingWebSocket)  # noqa: S101 - The session was created with this class.
        socket.read_end_last()
        async with socket:
            with socket.kept_alive():
                yield socket

    async def _upgrade_error(self, path: str, query: Pairs, status: int) -> ApiError | Unreachable:
        """Repeat the request without an upgrade, because aiohttp hides the body of a rejected upgrade."""
        try:
            await self.send("GET", path + _query(query))
        except ApiError as error:
            if error.status == status:
                # The websocket request did have an Upgrade header. If the API server reports it missing, a proxy has
                # removed it.
                if _NO_UPGRADE in error.message:
                    return Unreachable("GET", path, ValueError("a proxy does not forward websockets"))
                return error
        except Unreachable as error:
            return Unreachable("GET", path, error.__cause__ or error)
        return ApiError(status, "", "the response was not a websocket upgrade")

    @asynccontextmanager
    async def _response(
        self,
        method: str,
        path: str,
        params: Params | None,
        *,
        limits: aiohttp.ClientTimeout,
        headers: Mapping[str, str],
        content: bytes = b"",
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Send a request with aiohttp, yield the open response and translate every failure."""
        session, url = self._open_session(), URL(f"{self.access.server}{path}{_query(params)}", encoded=True)
        login = await self.login()
        is_renewed = is_answered = False
        began = time.monotonic()
        try:
            while True:
                async with session.request(
                    method,
                    url,
                    data=content or None,
                    headers=(*headers.items(), *login.headers),
                    ssl=login.tls or True,
                    timeout=limits,
                    allow_redirects=False,
                    proxy=self.access.proxy,
                    server_hostname=self.access.server_hostname,
                ) as response:
                    is_answered = True
                    self._record_response(method, path, params, response.status, began)
                    if response.status < _FIRST_REDIRECT:
                        yield response
                        return
                    rejection = ApiError.from_response(
                        response.status, await response.read(), response.headers.get("Retry-After")
                    )
                login, is_renewed = await self._next_login(rejection, login, is_renewed=is_renewed), True
                began, is_answered = time.monotonic(), False
        except (aiohttp.ClientError, OSError) as error:
            if not is_answered:
                self._record_response(method, path, params, 0, began)
            cause = _redacted(error)
            is_idle = is_answered and isinstance(error, aiohttp.SocketTimeoutError)
            raise (IdleStream if is_idle else Unreachable)(method, path, cause) from cause

    def _open_session(self) -> aiohttp.ClientSession:
        if self._session is None:
            raise RuntimeError("use the client inside `async with`")
        return self._session

    async def login(self) -> Login:
        """Return the login for a request. A credential plugin runs in a thread, once for all waiting requests."""
        if not self.access.tokens.takes_long():
            return self.access.login()
        async with self._logging_in:
            return await asyncio.to_thread(self.access.login)

    async def _next_login(self, rejection: ApiError, login: Login, *, is_renewed: bool) -> Login:
        """Return a renewed login for retrying after a 401. Raise `rejection` if a retry would not help."""
        if rejection.status != 401 or is_renewed or (fresh := await self._renewed(login)) == login:
            raise rejection
        return fresh

    async def _renewed(self, rejected: Login) -> Login:
        async with self._logging_in:
            return await asyncio.to_thread(self.access.renewed, rejected)

    def _record_response(self, method: str, path: str, params: Params | None, status: int, began: float) -> None:
        if self._answered is not None:
            verb = _VERBS[method]
            if method == "GET":
                is_named = resource_of(path)[1]
                verb = "watch" if params and "watch" in params else "get" if is_named else "list"
            self._answered(verb, path, status, time.monotonic() - began)


def _warning_text(header: str) -> str:
    """Return the text of a header such as `299 - "text"`."""
    return re.sub(r"\\(.)", r"\1", header.partition('"')[2].rpartition('"')[0]) or header


def _query(params: Params | Pairs | None) -> str:
    return f"?{urlencode(params, quote_via=quote)}" if params else ""


def _redacted(error: Exception) -> Exception:
    """Return an error that is safe to show. aiohttp's response errors contain the URL and any proxy password."""
    if isinstance(error, aiohttp.ClientResponseError):
        return ConnectionError(f"{type(error).__name__} {error.status} {error.message}")
    return error


class _Connector(aiohttp.TCPConnector):
    """A connector that calls `before_write` once a write has a connection. aiohttp's trace hooks cost too much CPU."""

    def __init__(self, before_write: Callable[[], None] | None, **options: Any) -> None:
        super().__init__(**options)
        self._before_write = before_write

    async def connect(self, req: aiohttp.ClientRequest, *details: Any, **named: Any) -> Connection:
        """Return a connection for a request. Errors from `before_write` propagate."""
        connection = await super().connect(req, *details, **named)
        if self._before_write is not None and req.method != "GET":
            try:
                self._before_write()
            except BaseException:
                connection.release()
                raise
        return connection
