"""Tests the dashboard server: access checks, security headers, the limit on viewers, and slow viewers."""

import asyncio
import base64
import contextlib
import hashlib
import re
from collections.abc import AsyncIterator, Callable

import aiohttp
import pytest

from sandberth.control.dashboard import server as module
from sandberth.control.dashboard.server import (
    MAX_WATCHERS,
    DashboardServer,
    content_security_policy,
    is_own_host,
    page_text,
)
from sandberth.control.dashboard.snapshotcache import SnapshotCache
from sandberth.core.errors import SandberthError

Url = Callable[[str], str]


class FakeSnapshots:
    """A fake source of dashboard snapshots, each of which is a running number followed by `tail`."""

    def __init__(self) -> None:
        self.made = 0
        self.tail = b""

    def __call__(self) -> bytes:
        self.made += 1
        return b"%d" % self.made + self.tail


class Clock:
    def __init__(self) -> None:
        self.now_s = 1_000.0

    def __call__(self) -> float:
        return self.now_s


@pytest.fixture
def snapshots() -> FakeSnapshots:
    return FakeSnapshots()


@pytest.fixture
async def server(snapshots: FakeSnapshots) -> AsyncIterator[DashboardServer]:
    server = DashboardServer(snapshots, now_s=asyncio.get_running_loop().time)
    server._snapshots._interval_seconds = 0.05
    await server.start("127.0.0.1", 0)
    yield server
    await server.stop()


@pytest.fixture
def url(server: DashboardServer) -> Url:
    return lambda path: f"http://127.0.0.1:{server.port}{path}"


@pytest.fixture
async def http() -> AsyncIterator[aiohttp.ClientSession]:
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=60)) as session:
        yield session


async def wait_until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 - There is no event to wait for.
            await asyncio.sleep(0.01)


async def test_dashboard_content_security_policy_allows_only_its_own_script_and_style(
    http: aiohttp.ClientSession, url: Url
) -> None:
    async with http.get(url("/")) as response:
        page = await response.text()
        headers = response.headers

    directives = headers["Content-Security-Policy"].split("; ")
    policy = dict(directive.split(" ", 1) for directive in directives)
    (script,) = re.findall(r"<script>(.*?)</script>", page, re.DOTALL)
    script_hash = hashlib.sha256(script.encode()).digest()
    digest = base64.b64encode(script_hash).decode()
    assert policy["default-src"] == "'none'"
    assert policy["script-src"] == f"'sha256-{digest}'"
    assert policy["style-src"].startswith("'sha256-")
    assert "unsafe" not in headers["Content-Security-Policy"]
    assert headers["X-Content-Type-Options"] == "nosniff"
    assert headers["Cache-Control"] == "no-store"
    assert "Set-Cookie" not in headers
    assert "aiohttp" not in headers["Server"]


def test_dashboard_page_has_no_external_urls_or_unsafe_dom_calls() -> None:
    page = page_text()

    addresses = set(re.findall(r"(?:https?:)?//[a-z][\w.-]+", page)) - {"http://www.w3.org"}
    assert not addresses, "only the SVG namespace may look like a URL"
    for dangerous in (
        "innerHTML",
        "outerHTML",
        "insertAdjacentHTML",
        "document.write",
        "eval(",
        "localStorage",
        "cookie",
    ):
        assert dangerous not in page
    assert not re.search(r"""\son[a-z]+=["']""", page), "the policy allows no inline handlers"
    assert not re.search(r"""\sstyle=["']""", page), "the policy allows no inline styles"


def test_dashboard_content_security_policy_changes_when_the_inline_script_of_the_page_changes() -> None:
    before = content_security_policy("<script>a</script><style>b</style>")
    after = content_security_policy("<script>c</script><style>b</style>")

    assert before != after


@pytest.mark.parametrize("method", ["HEAD", "POST", "PUT", "DELETE", "OPTIONS"])
@pytest.mark.parametrize("path", ["/", "/events"])
async def test_dashboard_rejects_methods_other_than_get(
    http: aiohttp.ClientSession, url: Url, method: str, path: str
) -> None:
    async with http.request(method, url(path)) as response:
        assert response.status == 405


@pytest.mark.parametrize(
    ("host", "configured", "is_own"),
    [
        ("localhost", "127.0.0.1", True),
        ("localhost:8090", "127.0.0.1", True),
        ("127.0.0.1:8090", "127.0.0.1", True),
        ("[::1]:8090", "::1", True),
        ("10.0.0.7:8090", "0.0.0.0", True),
        ("page.example:8090", "page.example", True),
        ("evil.example", "127.0.0.1", False),
        ("localhost.evil.example", "127.0.0.1", False),
        ("127.0.0.1.evil.example", "127.0.0.1", False),
        ("evil.example:80@127.0.0.1", "127.0.0.1", True),  # In a Host header, the part before @ is not the host name.
        ("127.0.0.1@evil.example", "127.0.0.1", False),
        ("[::1", "::1", False),
        ("", "127.0.0.1", False),
    ],
)
def test_dashboard_accepts_only_localhost_an_ip_address_or_its_configured_host(
    host: str, configured: str, *, is_own: bool
) -> None:
    assert is_own_host(host, configured) is is_own


@pytest.mark.parametrize("path", ["/", "/events"])
async def test_dashboard_rejects_a_request_with_a_foreign_host_header(
    http: aiohttp.ClientSession, url: Url, snapshots: FakeSnapshots, path: str
) -> None:
    async with http.get(url(path), headers={"Host": "evil.example"}) as response:
        text = await response.text()

    assert response.status == 421
    assert "<html" not in text
    assert snapshots.made == 0


async def test_dashboard_rejects_cross_site_requests_for_its_event_stream(
    http: aiohttp.ClientSession, url: Url
) -> None:
    for site in ("cross-site", "same-site"):
        async with http.get(url("/events"), headers={"Sec-Fetch-Site": site}) as response:
            assert response.status == 403
    async with http.get(url("/"), headers={"Sec-Fetch-Site": "cross-site"}) as response:
        assert response.status == 200, "a link may lead here"


@pytest.mark.slow
async def test_dashboard_computes_snapshots_only_for_connected_viewers_and_shares_them(
    http: aiohttp.ClientSession, url: Url, server: DashboardServer, snapshots: FakeSnapshots
) -> None:
    clock = Clock()
    server._snapshots = SnapshotCache(snapshots, clock)
    async with http.get(url("/")):
        pass
    before = snapshots.made

    async with http.get(url("/events")) as one, http.get(url("/events")) as other:
        lines = [await one.content.readline(), await other.content.readline()]
        clock.now_s += 0.9
        made_within_a_second = snapshots.made
        clock.now_s += 0.2
        while (line := await one.content.readline()) in {b"\n", b"data: 1\n"}:
            pass  # Skip repeats of the first dashboard snapshot, which the server may send again on a slow machine.
        lines.append(line)
    await wait_until(lambda: server.watchers == 0)
    made = snapshots.made
    clock.now_s += 10

    assert before == 0
    assert lines == [b"data: 1\n", b"data: 1\n", b"data: 2\n"]
    assert made_within_a_second == 1
    assert snapshots.made == made


async def test_dashboard_rejects_viewers_over_the_limit_until_others_disconnect(
    http: aiohttp.ClientSession, url: Url, server: DashboardServer
) -> None:
    async with contextlib.AsyncExitStack() as stack:
        for _ in range(MAX_WATCHERS):
            await stack.enter_async_context(http.get(url("/events")))
        async with http.get(url("/events")) as refused:
            assert refused.status == 503
    await wait_until(lambda: server.watchers == 0)

    async with http.get(url("/events")) as response:
        assert response.status == 200


async def test_dashboard_server_stops_counting_a_disconnected_browser_without_waiting_for_the_next_update(
    http: aiohttp.ClientSession, url: Url, server: DashboardServer, snapshots: FakeSnapshots
) -> None:
    server._snapshots = SnapshotCache(snapshots, Clock(), interval_seconds=3_600)
    async with http.get(url("/events")) as response:
        await response.content.readline()
        assert server.watchers == 1

    await wait_until(lambda: server.watchers == 0)


@pytest.mark.slow
async def test_dashboard_drops_a_viewer_that_stops_reading_without_blocking_others(
    http: aiohttp.ClientSession,
    url: Url,
    server: DashboardServer,
    snapshots: FakeSnapshots,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "_WRITE_TIMEOUT_SECONDS", 2.0)
    # The dashboard snapshot exceeds the socket buffers, so the server's write blocks if the client does not read.
    snapshots.tail = b"x" * 16_000_000
    _, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n")
    await wait_until(lambda: snapshots.made > 0)
    # Raise the dashboard's write timeout, so that a slow machine does not disconnect the client that keeps reading.
    monkeypatch.setattr(module, "_WRITE_TIMEOUT_SECONDS", 10.0)

    async with http.get(url("/events")) as other:
        together = server.watchers
        while snapshots.made < 3:
            assert await other.content.readany()
        await wait_until(lambda: server.watchers < 2)

    assert together == 2
    writer.transport.abort()


async def test_dashboard_port_in_use_error_names_the_option(server: DashboardServer, snapshots: FakeSnapshots) -> None:
    second = DashboardServer(snapshots, now_s=asyncio.get_running_loop().time)

    with pytest.raises(SandberthError, match="choose another --dashboard-port"):
        await second.start("127.0.0.1", server.port)
    await second.stop()


async def test_dashboard_server_stops_while_a_viewer_is_connected(
    http: aiohttp.ClientSession, url: Url, snapshots: FakeSnapshots
) -> None:
    server = DashboardServer(snapshots, now_s=asyncio.get_running_loop().time)
    await server.start("127.0.0.1", 0)
    async with http.get(f"http://127.0.0.1:{server.port}/events") as response:
        await response.content.readline()

        async with asyncio.timeout(30):
            await server.stop()

    assert server.watchers == 0


def test_page_does_not_blame_capacity_for_all_sandboxes_without_an_eligible_node() -> None:
    (label,) = re.findall(r'>([^<]+)</dt><dd><span class="figure" id="waiting">', page_text())

    assert label == "Waiting"
