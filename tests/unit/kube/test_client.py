"""Tests how the API client handles responses, errors and timeouts, using a scripted server."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path

import pytest
from aiohttp import web

from sandberth import __version__
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.kubeconfig import ClusterAccess, StaticToken, TokenFile
from sandberth.kube.api.paths import JSON_PATCH, MERGE_PATCH, path_of
from tests.support.scripted_server import ScriptedServer, document, scripted_server, status

POD = "/api/v1/namespaces/team/pods/one"


@pytest.fixture
async def server() -> AsyncIterator[ScriptedServer]:
    async with scripted_server() as script:
        yield script


@pytest.fixture
async def client(server: ScriptedServer) -> AsyncIterator[Client]:
    async with Client(server.access) as opened:
        yield opened


def test_api_url_paths_are_built_for_collections_objects_and_subresources() -> None:
    assert path_of("", "v1", "pods") == "/api/v1/pods"
    assert path_of("", "v1", "pods", namespace="team", name="one") == POD
    assert (
        path_of("sandberth.dev", "v1alpha1", "sandboxes", namespace="team", name="one", subresource="status")
        == "/apis/sandberth.dev/v1alpha1/namespaces/team/sandboxes/one/status"
    )


def test_api_url_path_escapes_special_characters_in_namespace_and_object_names() -> None:
    assert path_of("", "v1", "pods", namespace="a/b", name="c?d#e") == "/api/v1/namespaces/a%2Fb/pods/c%3Fd%23e"


async def test_api_client_get_returns_the_object_and_sends_the_user_agent_header(
    server: ScriptedServer, client: Client
) -> None:
    server.answer({"kind": "Pod"})

    found = await client.get(POD)

    assert found == {"kind": "Pod"}
    assert server.seen[0].headers["User-Agent"] == f"sandberth/{__version__}"
    assert server.seen[0].path == POD


async def test_query_parameters_with_special_characters_reach_the_server_unchanged(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(b"{}")
    token = "a+b/c=&d %20é"

    await client.list("/api/v1/pods", {"continue": token, "limit": 500})

    assert dict(server.seen[0].query) == {"continue": token, "limit": "500"}


async def test_post_put_and_patch_send_their_body_and_content_type(server: ScriptedServer, client: Client) -> None:
    for _ in range(4):
        server.answer({})

    await client.post(POD, {"a": 1}, {"fieldValidation": "Strict"})
    await client.put(POD, {"b": 2})
    await client.patch(POD, {"c": 3})
    await client.patch(POD, [{"op": "test"}], JSON_PATCH)

    assert server.bodies == [{"a": 1}, {"b": 2}, {"c": 3}, [{"op": "test"}]]
    assert [request.method for request in server.seen] == ["POST", "PUT", "PATCH", "PATCH"]
    assert [request.content_type for request in server.seen[2:]] == [MERGE_PATCH, JSON_PATCH]
    assert server.seen[0].query["fieldValidation"] == "Strict"


async def test_request_body_may_contain_subclasses_of_str_and_int(server: ScriptedServer, client: Client) -> None:
    server.answer({})

    await client.post(POD, {"text": type("Text", (str,), {})("a"), "number": type("Number", (int,), {})(1)})

    assert server.bodies == [{"text": "a", "number": 1}]


@pytest.mark.parametrize("value", [object(), "\ud800"], ids=["object", "surrogate"])
async def test_api_client_raises_type_error_if_the_request_body_cannot_be_encoded_as_json(
    client: Client, value: object
) -> None:
    with pytest.raises(TypeError):
        await client.post(POD, {"value": value})


async def test_delete_sends_the_uid_precondition_and_the_propagation_policy(
    server: ScriptedServer, client: Client
) -> None:
    server.answer({"kind": "Status", "status": "Success"})

    await client.delete(POD, uid="u-1", propagation="Background")

    assert server.bodies[0] == {
        "apiVersion": "v1",
        "kind": "DeleteOptions",
        "preconditions": {"uid": "u-1"},
        "propagationPolicy": "Background",
    }


@pytest.mark.parametrize(
    ("code", "reason", "refused"),
    [
        (409, "AlreadyExists", True),
        (403, "Forbidden", True),
        (422, "Invalid", True),
        (404, "NotFound", True),
        (413, "RequestEntityTooLarge", True),
        # An admission webhook may deny a request with any HTTP status code and without a `reason` field.
        (418, "", True),
        (500, "Forbidden", True),  # The `reason` field of an API error takes precedence over its HTTP status code.
        (409, "Conflict", False),
        (429, "TooManyRequests", False),
        (403, "ServerTimeout", False),
        (500, "InternalError", False),
        (502, "", False),
        (401, "Unauthorized", False),
    ],
)
async def test_api_error_is_classified_as_either_a_definite_refusal_or_transient(
    server: ScriptedServer, client: Client, code: int, reason: str, refused: bool
) -> None:
    server.answer(status(code, reason), status=code)

    with pytest.raises(ApiError) as raised:
        await client.post(POD, {})

    assert (raised.value.status, raised.value.reason, raised.value.message) == (code, reason, "scripted")
    assert raised.value.is_definite_refusal is refused
    assert raised.value.is_transient is not refused


async def test_already_exists_error_is_not_classified_as_a_conflict(server: ScriptedServer, client: Client) -> None:
    server.answer(status(409, "AlreadyExists", name="one"), status=409)

    with pytest.raises(ApiError) as raised:
        await client.post(POD, {})

    assert raised.value.already_exists
    assert not raised.value.conflict
    assert raised.value.details == {"name": "one"}


async def test_api_error_takes_retry_after_seconds_from_the_header_or_the_status_details(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(status(429, "TooManyRequests"), status=429, headers={"Retry-After": "7"})
    server.answer(status(500, "ServerTimeout", retryAfterSeconds=3), status=500)
    server.answer(b"busy", status=503, headers={"Retry-After": "Wed, 21 Oct 2026 07:28:00 GMT"})

    pauses = []
    for _ in range(3):
        with pytest.raises(ApiError) as raised:
            await client.get(POD)
        pauses.append(raised.value.retry_after_seconds)

    assert pauses == [7, 3, None]


async def test_api_error_keeps_the_text_of_a_response_that_is_not_a_status_object(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(b"<html>upstream went away</html>", status=502)

    with pytest.raises(ApiError, match="upstream went away") as raised:
        await client.get(POD)

    assert raised.value.reason == ""


async def test_http_redirect_raises_an_api_error_and_is_not_followed(server: ScriptedServer, client: Client) -> None:
    server.answer(b"", status=302, headers={"Location": "/elsewhere"})

    with pytest.raises(ApiError):
        await client.get(POD)

    assert len(server.seen) == 1


async def test_api_client_raises_unreachable_error_if_a_successful_response_is_not_json(
    server: ScriptedServer, client: Client
) -> None:
    server.answer(b"<html>login</html>")

    with pytest.raises(Unreachable):
        await client.post(POD, {})


async def test_api_client_raises_unreachable_error_if_the_connection_is_refused(refusing_url: str) -> None:
    async with Client(ClusterAccess(refusing_url)) as client:
        with pytest.raises(Unreachable, match="POST /api/v1"):
            await client.post(POD, {})


async def test_api_client_raises_unreachable_error_and_sends_nothing_if_the_host_or_token_is_malformed(
    server: ScriptedServer,
) -> None:
    for access in (ClusterAccess("http://a..b"), ClusterAccess(server.url, tokens=StaticToken("one\ntwo"))):
        async with Client(access) as client:
            with pytest.raises(Unreachable):
                await client.post(POD, {})

    assert not server.seen


async def test_api_client_raises_unreachable_error_if_a_request_times_out(server: ScriptedServer) -> None:
    server.watch(then="hang")

    async with Client(server.access, timeout_seconds=0.05) as client:
        with pytest.raises(Unreachable):
            await client.get(POD, {"watch": "hangs"})


async def test_connection_reset_during_the_response_raises_unreachable(server: ScriptedServer, client: Client) -> None:
    server.watch(b'{"kind"', then="reset")

    with pytest.raises(Unreachable):
        await client.get(POD, {"watch": "cut"})


async def test_request_is_retried_with_the_renewed_token_after_a_401_response(
    server: ScriptedServer, tmp_path: Path
) -> None:
    file = tmp_path / "token"
    file.write_text("old")
    tokens = TokenFile(file, clock=lambda: 0.0)
    tokens.token()
    file.write_text("new\n")
    server.answer(status(401, "Unauthorized"), status=401).answer({"kind": "Pod"})

    async with Client(ClusterAccess(server.url, tokens=tokens)) as client:
        found = await client.post(POD, {"n": 1})

    assert found == {"kind": "Pod"}
    assert [request.headers["Authorization"] for request in server.seen] == ["Bearer old", "Bearer new"]
    assert server.bodies == [{"n": 1}, {"n": 1}]


async def test_request_is_not_retried_after_401_if_the_token_is_unchanged(server: ScriptedServer) -> None:
    server.answer(status(401, "Unauthorized"), status=401)

    async with Client(ClusterAccess(server.url, tokens=StaticToken("old"))) as client:
        with pytest.raises(ApiError) as raised:
            await client.get(POD)

    assert raised.value.status == 401
    assert len(server.seen) == 1


async def lines_of(client: Client, idle_seconds: float = 60.0) -> AsyncIterator[bytes]:
    async with aclosing(client.watch_lines("/api/v1/pods", {"a": "b"}, idle_seconds=idle_seconds)) as lines:
        async for item in lines:
            yield item


async def collect(source: AsyncIterator[bytes], lines: list[bytes]) -> None:
    async for item in source:
        lines.append(item)  # noqa: PERF401 - a comprehension would lose the lines if an error is raised


async def test_watch_reassembles_lines_split_across_chunks(server: ScriptedServer, client: Client) -> None:
    server.watch(b'{"n":1}\n{"n"', b":2", b"}\n", b'{"n":3}\n{"n":4}\n')

    lines = [line async for line in lines_of(client)]

    assert lines == [b'{"n":1}', b'{"n":2}', b'{"n":3}', b'{"n":4}']
    assert dict(server.seen[0].query) == {"a": "b", "watch": "true"}


async def test_watch_reads_a_line_of_several_megabytes(server: ScriptedServer, client: Client) -> None:
    huge = b"x" * 3_000_000
    server.watch(b"short\n" + huge + b"\nshort\n")

    lines = [line async for line in lines_of(client)]

    assert lines == [b"short", huge, b"short"]


async def test_watch_drops_an_incomplete_last_line(server: ScriptedServer, client: Client) -> None:
    server.watch(b"whole\nbroken")

    assert [line async for line in lines_of(client)] == [b"whole"]


async def test_watch_reset_in_mid_line_yields_the_complete_lines_then_raises_unreachable(
    server: ScriptedServer, client: Client
) -> None:
    server.watch(b"whole\nbroken", then="reset")
    lines: list[bytes] = []

    with pytest.raises(Unreachable):
        await collect(lines_of(client), lines)

    assert lines == [b"whole"]


async def test_api_client_raises_unreachable_error_if_a_watch_sends_nothing_until_the_idle_timeout(
    server: ScriptedServer, client: Client
) -> None:
    lines: list[bytes] = []

    # On a slow machine, the watch may time out before any line arrives, so try longer idle timeouts too.
    for idle_seconds in (0.1, 1.0, 10.0):
        server.watch(b"whole\n", then="hang")
        with pytest.raises(Unreachable):
            await collect(lines_of(client, idle_seconds), lines)
        if lines:
            break

    assert lines == [b"whole"]


async def test_watch_rejected_with_http_410_raises_an_api_error_that_is_recognised_as_410_gone(
    server: ScriptedServer, client: Client
) -> None:
    server.watches.append(document(status(410, "Expired"), status=410))

    with pytest.raises(ApiError) as raised:
        [line async for line in lines_of(client)]

    assert raised.value.gone


async def test_concurrent_requests_stay_within_the_connection_limit(server: ScriptedServer) -> None:
    for _ in range(50):
        server.answer({})

    async with Client(server.access, connections=5) as client:
        await asyncio.gather(*(client.get(POD) for _ in range(50)))

    peers = {request.transport.get_extra_info("peername") for request in server.seen if request.transport}
    assert len(server.seen) == 50
    assert len(peers) <= 5


async def disconnect(request: web.Request) -> web.Response:
    assert request.transport is not None
    request.transport.close()
    return web.Response()


@pytest.mark.parametrize(("method", "tries"), [("GET", 2), ("PUT", 2), ("DELETE", 2), ("POST", 1), ("PATCH", 1)])
async def test_only_an_idempotent_request_is_repeated_once_if_the_connection_closes_without_a_response(
    server: ScriptedServer, client: Client, method: str, tries: int
) -> None:
    server.answer({}).requests.extend([disconnect] * 3)
    await client.get(POD)

    with pytest.raises(Unreachable):
        await client.request(method, POD, body={})

    assert len(server.seen) == 1 + tries


async def test_write_is_checked_again_before_it_is_repeated_on_another_connection(server: ScriptedServer) -> None:
    def allow_only_the_first() -> None:
        if server.seen:
            raise LookupError

    server.requests.append(disconnect)
    async with Client(server.access, before_write=allow_only_the_first) as client:
        with pytest.raises(LookupError):
            await client.put(POD, {})

    assert len(server.seen) == 1


async def test_open_watch_takes_no_connection_from_requests(server: ScriptedServer) -> None:
    server.watch(b"{}\n", then="hang").answer({"kind": "Pod"})
    async with Client(server.access, connections=1) as client, aclosing(client.watch_lines(POD)) as lines:
        await anext(lines)

        assert await client.get(POD) == {"kind": "Pod"}


async def test_closing_the_client_ends_running_and_waiting_requests_without_repeating_them(
    server: ScriptedServer,
) -> None:
    async def hang(_: web.Request) -> web.Response:
        await server.hang()
        return web.Response()

    server.requests.append(hang)
    async with Client(server.access, connections=1) as client:
        writes = [asyncio.create_task(client.request(method, POD, body={})) for method in ("PUT", "DELETE", "POST")]
        await server.until_seen(1)

    outcomes = await asyncio.gather(*writes, client.get(POD), return_exceptions=True)

    assert [type(outcome) for outcome in outcomes] == [Unreachable] * 4
    assert len(server.seen) == 1
