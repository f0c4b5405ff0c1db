"""Serves the dashboard and its event stream, for GET requests only.

Any web site can make a browser connect to 127.0.0.1. So the Host header must be an IP address or localhost, which
prevents DNS rebinding, and the request must not come from another site.
"""

import asyncio
import base64
import hashlib
import ipaddress
import re
from collections.abc import Awaitable, Callable
from importlib import resources
from urllib.parse import urlsplit

from aiohttp import web

from sandberth.control.dashboard.snapshotcache import SnapshotCache
from sandberth.core.errors import SandberthError

MAX_WATCHERS = 16
_WRITE_TIMEOUT_SECONDS = 10.0  # A browser that reads nothing for this long is disconnected.
_SHUTDOWN_TIMEOUT_SECONDS = 0.1
_ALLOWED_FETCH_SITES = frozenset({"same-origin", "none"})
_INLINE = re.compile(r"<(script|style)>(.*?)</\1>", re.DOTALL)
_HEADERS = {
    "Server": "sandberth",
    "Cache-Control": "no-store",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Permissions-Policy": "camera=(), geolocation=(), microphone=()",
}


class DashboardServer:
    """Serves the page at / and snapshots at /events, to at most sixteen browsers. `port` is the bound port.

    A slow browser skips snapshots and does not delay the others.
    """

    def __init__(self, compose: Callable[[], bytes], *, now_s: Callable[[], float]) -> None:
        self._snapshots = SnapshotCache(compose, now_s)
        self._page = page_text()
        self._headers = {**_HEADERS, "Content-Security-Policy": content_security_policy(self._page)}
        self._host = ""
        self.port = 0
        self.watchers = 0
        app = web.Application(middlewares=[self._guard])
        app.on_response_prepare.append(self._add_headers)
        app.router.add_get("/", self._serve_page, allow_head=False)
        app.router.add_get("/events", self._stream_snapshots, allow_head=False)
        # `handler_cancellation` frees a viewer's slot as soon as the browser disconnects.
        self._runner = web.AppRunner(
            app, access_log=None, shutdown_timeout=_SHUTDOWN_TIMEOUT_SECONDS, handler_cancellation=True
        )

    async def start(self, host: str, port: int) -> None:
        """Listen; port 0 takes any free one. Raises SandberthError if the port is taken."""
        self._host = host
        await self._runner.setup()
        site = web.TCPSite(self._runner, host, port)
        try:
            await site.start()
        except OSError as error:
            raise SandberthError(
                f"cannot serve the dashboard on {host}:{port}; choose another --dashboard-port: {error}"
            ) from error
        self.port = self._runner.addresses[0][1]

    async def stop(self) -> None:
        await self._runner.cleanup()

    @web.middleware
    async def _guard(
        self, request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
    ) -> web.StreamResponse:
        if not is_own_host(request.headers.get("Host", ""), self._host):
            return web.Response(text="open the dashboard at localhost or an IP address\n", status=421)
        fetch_site = request.headers.get("Sec-Fetch-Site")
        is_from_other_site = fetch_site is not None and fetch_site not in _ALLOWED_FETCH_SITES
        if is_from_other_site and request.path != "/":  # A link on another site may lead to the page itself.
            return web.Response(text="not for other sites\n", status=403)
        return await handler(request)

    async def _add_headers(self, _: web.Request, response: web.StreamResponse) -> None:
        response.headers.update(self._headers)

    async def _serve_page(self, _: web.Request) -> web.Response:
        return web.Response(text=self._page, content_type="text/html", charset="utf-8")

    async def _stream_snapshots(self, request: web.Request) -> web.StreamResponse:
        if self.watchers >= MAX_WATCHERS:
            return web.Response(text=f"{MAX_WATCHERS} dashboards are already open\n", status=503)
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        self.watchers += 1
        try:
            await response.prepare(request)
            while True:
                async with asyncio.timeout(_WRITE_TIMEOUT_SECONDS):
                    await response.write(b"data: " + self._snapshots.refresh() + b"\n\n")
                await asyncio.sleep(self._snapshots.seconds_until_expiry())
        except TimeoutError:
            if request.transport is not None:
                request.transport.abort()
        except ConnectionError:
            pass  # The browser has disconnected.
        finally:
            self.watchers -= 1
        return response


def page_text() -> str:
    """Return page.html with page.js inlined, so that one response carries the whole dashboard."""
    folder = resources.files("sandberth.control.dashboard")
    page = folder.joinpath("page.html").read_text(encoding="utf-8")
    script = folder.joinpath("page.js").read_text(encoding="utf-8")
    return page.replace("<script></script>", f"<script>\n{script}</script>")


def content_security_policy(page: str) -> str:
    """Return a policy that allows only the page's own inline scripts and styles, by their hashes."""
    hashes: dict[str, list[str]] = {"script": [], "style": []}
    for kind, text in _INLINE.findall(page):
        digest = hashlib.sha256(text.encode()).digest()
        encoded = base64.b64encode(digest).decode()
        hashes[kind].append(f"'sha256-{encoded}'")
    return "; ".join(
        (
            "default-src 'none'",
            f"script-src {' '.join(hashes['script'])}",
            f"style-src {' '.join(hashes['style'])}",
            "connect-src 'self'",
            "img-src data:",
            "base-uri 'none'",
            "form-action 'none'",
            "frame-ancestors 'none'",
            "require-trusted-types-for 'script'",
        )
    )


def is_own_host(host: str, configured: str) -> bool:
    """Return whether a Host header is an IP address, localhost, or the value of `--dashboard-host`."""
    try:
        name = urlsplit(f"//{host}").hostname
    except ValueError:
        return False
    if name in {"localhost", configured.lower()}:
        return True
    try:
        ipaddress.ip_address(name or "")
    except ValueError:
        return False
    return True
