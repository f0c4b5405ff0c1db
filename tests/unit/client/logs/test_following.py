"""Tests followed logs against a scripted server, which breaks streams at exact points."""

import asyncio
from datetime import timedelta
from unittest.mock import AsyncMock, Mock

import pytest

from sandberth.client.asynchronous import AsyncClient
from sandberth.client.errors import Forbidden, SandboxNotFound, SandboxNotRunning
from sandberth.client.locating import Locator
from sandberth.client.logs import following
from sandberth.kube.api.errors import Unreachable
from tests.support.client_objects import ONE, START, TWO, a_sandbox, stamp
from tests.support.scripted_server import document, scripted_server, status, stream

THREE = stamp(START + timedelta(seconds=3)) + b"3\n"
NOT_FOUND = document(status(404, "NotFound"), status=404)
FORBIDDEN = document(status(403, "Forbidden"), status=403)
KUBELET_DOWN = document(status(500, "InternalError", "dial tcp: connection refused"), status=500)


def a_pod(state="running", *, uid="p-1", restarts=0):
    container = {"name": "sandbox", "state": {state: {}}, "restartCount": restarts}
    metadata = {"uid": uid, "resourceVersion": "1", "ownerReferences": [{"uid": "u-1"}]}
    return document({"metadata": metadata, "status": {"containerStatuses": [container]}})


RUNNING = a_pod()
ENDED = a_pod("terminated")


@pytest.fixture(autouse=True)
def no_wait_for_the_status(monkeypatch):
    monkeypatch.setattr(following, "_STATUS_SECONDS", 0.0)


@pytest.fixture(autouse=True)
def no_confirmation(monkeypatch):
    """Keep the scripts in order: this check runs beside a stream, and test_ownership.py covers it."""
    monkeypatch.setattr(Locator, "confirm", AsyncMock())


@pytest.fixture
async def server():
    async with scripted_server() as script:
        yield script


@pytest.fixture
async def client(server):
    async with AsyncClient(access=server.access, request_timeout=2) as client:
        yield client


@pytest.fixture
async def sandbox(server, client):
    server.answer(a_sandbox(phase="Running"))
    return await client.get("box")


@pytest.fixture
def log(server):
    return lambda *chunks, then="end": stream(server, *chunks, then=then)


@pytest.fixture
def follow(server, sandbox):
    """Return a function that follows the log while the server gives the responses, all of which must be used."""

    async def follow(*responses, **options):
        server.requests.extend(responses)
        output = b"".join([chunk async for chunk in sandbox.log_bytes(follow=True, **options)])
        assert not server.requests
        return output

    return follow


def starts(server):
    """Return where each followed stream was asked to start."""
    keys = ("sinceTime", "sinceSeconds", "tailLines", "previous")
    followed = [query for query in server.queries(watch=False) if "follow" in query]
    return [{key: query[key] for key in keys if key in query} for query in followed]


async def test_followed_log_reassembles_lines_split_across_chunks(server, sandbox, log):
    last = stamp(START + timedelta(seconds=3)) + "thrée".encode()
    server.requests.extend([RUNNING, log(ONE[:9], ONE[9:] + stamp(START) + b"\n", last[:-2], last[-2:]), NOT_FOUND])

    assert [line async for line in sandbox.logs(follow=True)] == ["1", "", "thrée"]


@pytest.mark.parametrize(("timestamps", "expected"), [(False, b"1\n2\n"), (True, ONE + TWO)])
async def test_client_does_not_reconnect_to_a_followed_log_after_the_container_has_ended(
    server, follow, log, timestamps, expected
):
    assert await follow(RUNNING, log(ONE, TWO), ENDED, log(TWO), timestamps=timestamps) == expected
    assert len(starts(server)) == 1


async def test_followed_log_resumes_in_the_middle_of_a_line_after_a_cut_connection(server, follow, log):
    output = await follow(
        RUNNING, log(ONE, TWO[:-1], then="reset"), RUNNING, log(ONE, TWO, THREE), ENDED, log(THREE), since_seconds=60
    )

    assert output == b"1\n2\n3\n"
    assert starts(server) == [{"sinceSeconds": "60"}, {"sinceTime": "2030-01-01T12:00:01Z"}]


async def test_followed_log_resumes_after_a_restart_of_the_kubelet(follow, log):
    restart = [RUNNING, KUBELET_DOWN, RUNNING, NOT_FOUND]

    output = await follow(RUNNING, log(ONE), *restart, RUNNING, log(ONE, TWO), ENDED, log(TWO))

    assert output == b"1\n2\n"


async def test_followed_log_of_an_exited_container_is_complete_even_if_the_server_ends_the_response_early(follow, log):
    early_end = [log(ONE), ENDED, log(TWO)]  # The client then asks for the last line, and finds that it lacks it.

    output = await follow(ENDED, *early_end, log(ONE, TWO), ENDED, log(TWO))

    assert output == b"1\n2\n"


@pytest.mark.slow
async def test_followed_log_is_opened_again_if_its_stream_stays_silent(follow, log, monkeypatch):
    monkeypatch.setattr(following, "_IDLE_SECONDS", 0.5)
    monkeypatch.setattr(following, "_WORKING_SECONDS", 0.2)
    # The server goes silent on six log connections in a row, which exceeds the client's time limit for retries.
    # The client therefore gets the whole log only if it does not count silence as a failure.
    silence = (RUNNING, log(ONE, then="hang")) * 6

    assert await follow(*silence, RUNNING, log(ONE, TWO), NOT_FOUND) == b"1\n2\n"


@pytest.mark.parametrize(("tail", "existing", "start"), [(0, ONE, {"sinceTime": "2030-01-01T12:00:00Z"}), (1, b"", {})])
async def test_followed_log_loses_no_new_lines_if_the_connection_breaks_before_any_line_was_delivered(
    server, follow, log, *, tail, existing, start
):
    output = await follow(
        RUNNING, log(existing), log(then="reset"), RUNNING, log(existing, TWO, THREE), NOT_FOUND, tail=tail
    )

    assert output == b"2\n3\n"
    assert starts(server) == [start, start]


async def test_followed_log_does_not_apply_the_tail_option_again_when_it_reconnects(server, follow, log):
    output = await follow(RUNNING, log(TWO), log(TWO, then="reset"), RUNNING, log(ONE, TWO, THREE), NOT_FOUND, tail=1)

    assert output == b"2\n3\n"
    assert starts(server) == [{"tailLines": "1"}, {"sinceTime": "2030-01-01T12:00:01Z"}]


async def test_followed_log_is_read_to_its_end_even_if_the_container_has_restarted(server, follow, log):
    restarted = a_pod(restarts=1)

    assert await follow(RUNNING, log(ONE, then="reset"), restarted, log(ONE, TWO), restarted, log(TWO)) == b"1\n2\n"
    assert starts(server)[-1]["previous"] == "true"


async def test_followed_log_ends_without_an_error_if_the_pod_is_deleted_just_after_the_last_line(follow, log):
    assert await follow(RUNNING, log(ONE), ENDED, NOT_FOUND, NOT_FOUND) == b"1\n"


async def test_followed_log_warns_if_the_log_was_rotated_while_the_client_was_reconnecting(follow, log, caplog):
    assert await follow(RUNNING, log(ONE, then="reset"), RUNNING, log(THREE), NOT_FOUND) == b"1\n3\n"
    assert "some output may be missing" in caplog.text


async def test_followed_log_tells_the_caller_of_a_gap(follow, log):
    on_gap = Mock()

    await follow(RUNNING, log(ONE, then="reset"), RUNNING, log(THREE), NOT_FOUND, on_gap=on_gap)

    on_gap.assert_called_once_with()


@pytest.mark.parametrize("later", [NOT_FOUND, a_pod(uid="p-2"), a_pod(restarts=2)])
async def test_followed_log_raises_if_its_container_is_gone_after_a_cut_connection(follow, log, later):
    with pytest.raises(SandboxNotFound, match=r"has lost the end of its log: .* deleted or replaced"):
        await follow(RUNNING, log(ONE, then="reset"), later)


async def test_followed_log_raises_the_kubelets_error_if_the_log_file_was_removed_from_the_node(follow, log):
    removed = log(b"unable to retrieve container logs")

    with pytest.raises(SandboxNotFound, match="unable to retrieve container logs"):
        await follow(RUNNING, log(ONE, then="reset"), ENDED, removed)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("chunks", "cause"),
    [
        (None, "connection refused"),
        ((ONE, b"failed to create fsnotify watcher"), "failed to create fsnotify watcher"),
        ((ONE,), "although the container has not ended"),
    ],
)
async def test_client_stops_reconnecting_to_a_followed_log_after_the_request_timeout_and_says_why(
    follow, log, chunks, cause
):
    failure = KUBELET_DOWN if chunks is None else log(*chunks)
    retries = [RUNNING, failure] * 10

    with pytest.raises(Unreachable, match=f"could not be resumed within 2 s: .*{cause}"):
        await follow(RUNNING, log(ONE), *retries)


async def test_following_the_log_of_a_container_that_has_not_started_raises_instead_of_waiting(follow):
    with pytest.raises(SandboxNotRunning, match="waiting to start"):
        await follow(a_pod("waiting"), document(status(400, "BadRequest", "is waiting to start"), status=400))


@pytest.mark.parametrize(("later", "resource"), [((FORBIDDEN,), "pods"), ((RUNNING, FORBIDDEN), "pods/log")])
async def test_followed_log_names_the_missing_permission_if_reconnecting_is_forbidden(follow, log, later, resource):
    with pytest.raises(Forbidden) as raised:
        await follow(RUNNING, log(ONE, then="reset"), *later)

    assert raised.value.resource == resource


async def test_followed_log_warns_and_does_not_reconnect_if_the_user_may_not_get_pods(follow, log, caplog):
    placed = document(a_sandbox() | {"status": {"phase": "Running", "podName": "box"}})

    assert await follow(FORBIDDEN, placed, FORBIDDEN, log(b"plain\n")) == b"plain\n"
    assert "get pods in namespace default is not allowed" in caplog.text


async def test_followed_log_is_not_resumed_after_its_client_was_closed(server, client, sandbox, log):
    server.requests.extend([RUNNING, log(ONE, then="hang")])
    chunks = sandbox.log_bytes(follow=True)
    await anext(chunks)
    reading = asyncio.ensure_future(anext(chunks))

    await client.close()

    with pytest.raises(Unreachable):
        await reading
    assert len(server.seen) == 3
