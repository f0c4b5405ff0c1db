"""Tests what the example key proxy passes and refuses. These tests need no cluster."""

import gzip
import json
import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.integration.keyproxy.bed import DEAD_ADDRESS, HOST_ADDRESS, ProxyBed
from tests.support import debian
from tests.support.gateway import MIB, can_make_networks, wait_until
from tests.support.requirements import require

pytestmark = pytest.mark.smoke

ANTHROPIC_PATHS = ("/v1/messages", "/v1/messages/count_tokens")
OPENAI_PATHS = (
    "/v1/chat/completions",
    "/v1/embeddings",
    "/v1/responses",
    "/v1/responses/compact",
    "/v1/responses/input_tokens",
)
MODEL_PATHS = (*ANTHROPIC_PATHS, *OPENAI_PATHS, "/messages")
OTHER_PATHS = (
    "/files",
    "/messages/batches",
    "/messages/%2e%2e/v1/files",
    "/v1/conversations",
    "/v1/files",
    "/v1/messages/batches",
    "/v1/responses/stored",
    "/v1/responses/stored/cancel",
    "/v1/responses/compact/input_items",
)
WEBSOCKET = {"connection": "Upgrade", "upgrade": "websocket"}


@pytest.fixture(scope="module")
def nginx():
    require(can_make_networks(), "this needs ip, nsenter, and user and network namespaces")
    command = debian.command_for("nginx")
    require(command, "there is no nginx here: `make nginx` unpacks Debian's, without installing it")
    return command


@pytest.fixture(scope="module")
def shared_proxy(nginx, tmp_path_factory):
    with ExitStack() as stack:
        bed = ProxyBed(stack, tmp_path_factory.mktemp("proxy"), nginx)
        bed.start_proxy()
        yield bed


@pytest.fixture
def proxy(shared_proxy):
    shared_proxy.reset_hosts()
    return shared_proxy


@pytest.fixture
def bed(nginx, tmp_path):
    """A bed of its own for a test that needs other keys, or other addresses than nginx has cached."""
    with ExitStack() as stack:
        yield ProxyBed(stack, tmp_path, nginx)


def refusal(answer):
    """Return the status and the reason, as an SDK reads them."""
    assert answer.content_type == "application/json"
    return answer.status, json.loads(answer.body)["error"]["message"]


def test_each_model_call_reaches_its_own_host_with_that_key(proxy):
    for path in (*ANTHROPIC_PATHS, *OPENAI_PATHS):
        assert proxy.call(path).status == 200, path

    received = {
        each.path: (each.headers["host"], each.headers.get("x-api-key"), each.headers.get("authorization"))
        for each in proxy.requests
    }
    to_anthropic = ("anthropic.model.test", proxy.keys["anthropic"], None)
    to_openai = ("openai.model.test", None, f"Bearer {proxy.keys['openai']}")
    assert received == dict.fromkeys(ANTHROPIC_PATHS, to_anthropic) | dict.fromkeys(OPENAI_PATHS, to_openai)


def test_messages_without_v1_reach_the_host_as_they_would_with_it(proxy):
    for path in ("/messages?beta=true", "/v1/messages?beta=true"):
        assert proxy.call(path, headers={"anthropic-version": "1"}).status == 200

    without_v1, with_v1 = proxy.requests
    assert without_v1 == with_v1


def test_other_paths_and_methods_are_refused_with_a_reason(proxy):
    calls = [(path, "POST") for path in OTHER_PATHS]
    calls += [(path, method) for path in (*MODEL_PATHS, *OTHER_PATHS) for method in ("GET", "DELETE")]

    for call in calls:
        assert refusal(proxy.call(*call)) == (403, "key-proxy: only calls to a model pass"), call
    assert proxy.requests == []


def test_call_without_its_key_is_refused_with_the_missing_entry(bed):
    bed.start_proxy(apis=["openai"])

    for path in (*ANTHROPIC_PATHS, "/messages"):
        status, reason = refusal(bed.call(path))
        assert status == 401
        assert "add the entry anthropic" in reason
    assert bed.requests == []


def test_oversized_request_is_refused_with_a_reason(proxy):
    answer = proxy.call("/v1/messages", headers={"content-length": str(33 * MIB)})

    assert refusal(answer) == (413, "key-proxy: the request is too large")


def test_websocket_is_refused_with_the_status_that_makes_codex_use_http(proxy):
    status, _ = refusal(proxy.call("/v1/responses", "GET", None, WEBSOCKET))

    assert status == 426
    assert proxy.requests == []


@pytest.mark.parametrize(
    ("path", "needed"),
    [
        ("/v1/messages", {"anthropic-version", "anthropic-beta"}),
        ("/v1/responses", {"openai-beta", "x-codex-beta-features", "x-openai-internal-codex-responses-lite"}),
    ],
    ids=["anthropic", "openai"],
)
def test_only_headers_that_describe_the_request_reach_the_host(proxy, path, needed):
    others = {"authorization", "x-api-key", "cookie", "openai-organization", "openai-project", "x-http-method-override"}
    headers = {name: f"own {name}" for name in {"content-type", *needed, *others}}

    proxy.call(path, headers=headers)

    (request,) = proxy.requests
    passed = {name for name, value in request.headers.items() if value == f"own {name}"}
    assert passed == {"content-type", *needed}


def test_compressed_request_keeps_its_encoding(proxy):
    body = gzip.compress(b"{}")

    for path in MODEL_PATHS:
        proxy.call(path, body=body, headers={"content-encoding": "gzip"})

    received = [(each.headers.get("content-encoding"), each.body) for each in proxy.requests]
    assert received == [("gzip", body)] * len(MODEL_PATHS)


def test_errors_of_the_host_pass_unchanged(proxy):
    for status in (413, 429, 502, 504):
        proxy.host_status = status
        answer = proxy.call("/v1/messages")
        assert (answer.status, answer.body) == (status, b"from the host")


def test_connection_to_a_silent_host_gets_a_keep_alive_within_a_minute(proxy):
    proxy.may_answer.clear()
    with ThreadPoolExecutor() as threads:
        threads.submit(proxy.call, "/v1/messages")
        wait_until(lambda: proxy.requests)
        # Until the host has acknowledged the request, `ss` shows the timer for sending it again.
        wait_until(lambda: "timer:(on," not in proxy.sockets_to_the_host())
        sockets = proxy.sockets_to_the_host()
        proxy.may_answer.set()

    assert re.search(r"timer:\(keepalive,(1min|\d+sec),", sockets), sockets


def test_calls_soon_use_the_next_address_if_one_drops_packets(bed):
    bed.addresses = [DEAD_ADDRESS, HOST_ADDRESS]
    bed.start_proxy()
    body = bytes(200_000)
    calls = 16  # Each begins with a random address.

    started = time.monotonic()
    with ThreadPoolExecutor(calls) as threads:
        answers = list(threads.map(lambda _: bed.call("/v1/responses", body=body), range(calls)))
    seconds = time.monotonic() - started

    assert [each.status for each in answers] == [200] * calls
    assert [each.body for each in bed.requests] == [body] * calls
    assert seconds < 30


def test_call_that_the_host_has_dropped_fails_with_a_reason_and_is_not_sent_twice(bed):
    bed.addresses = [HOST_ADDRESS, "127.0.0.3"]
    bed.host_status = None
    bed.start_proxy()

    status, reason = refusal(bed.call("/v1/messages"))

    assert status == 502
    assert "no answer from the host" in reason
    assert len(bed.requests) == 1
