"""Tests rejected and broken requests for exec and logs, which a real API server cannot produce on demand."""

import traceback
from collections.abc import AsyncIterator

import pytest
from aiohttp import web

from sandberth.client.asynchronous import AsyncClient, AsyncSandbox
from sandberth.client.commands import containers
from sandberth.client.errors import (
    Forbidden,
    SandboxNotRunning,
)
from sandberth.kube.api.errors import Unreachable
from tests.support.client_objects import a_pod, a_sandbox
from tests.support.scripted_server import ScriptedServer, scripted_server, status

NO_WEBSOCKET = status(400, "BadRequest", "Upgrade request required")
retries_briefly = pytest.mark.parametrize("request_timeout", [2])


@pytest.fixture
async def server() -> AsyncIterator[ScriptedServer]:
    async with scripted_server() as script:
        yield script


@pytest.fixture
def request_timeout() -> float:
    return 60


@pytest.fixture
async def sandbox(server: ScriptedServer, monkeypatch: pytest.MonkeyPatch, request_timeout: float):
    # After a failed exec, the client waits for the Sandbox's status to show the cause. The fake status never
    # changes, so skip that wait.
    monkeypatch.setattr(containers, "_STATUS_SECONDS", 0)
    async with AsyncClient(
        access=server.access, request_timeout=request_timeout, reconnect_timeout=request_timeout
    ) as client:
        server.answer(a_sandbox(phase="Running")).answer(a_pod())
        yield await client.get("box")


async def greet(request: web.Request) -> web.StreamResponse:
    socket = web.WebSocketResponse(protocols=["v5.channel.k8s.io"])
    await socket.prepare(request)
    await socket.send_bytes(b"\x01hello")
    await socket.close()
    return socket


@pytest.mark.slow
@retries_briefly
@pytest.mark.parametrize("code", [403, 500, None])
async def test_exec_error_does_not_reveal_environment_values(
    server: ScriptedServer, sandbox: AsyncSandbox, code: int | None
) -> None:
    secret = "hunter2"
    if code is None:
        # aiohttp retries a request once after a broken connection.
        server.requests += [drop_connection, drop_connection]
    else:
        server.answer(status(code, "", f'Post "https://node/exec?command=TOKEN%3D{secret}": EOF'), status=code)

    with pytest.raises((Forbidden, SandboxNotRunning, Unreachable)) as caught:
        await sandbox.exec(["true"], env={"TOKEN": secret})

    assert secret not in "".join(traceback.format_exception(caught.value))


async def drop_connection(request: web.Request) -> web.StreamResponse:
    assert request.transport is not None
    request.transport.close()
    return web.Response()


@pytest.mark.slow
@retries_briefly
async def test_exec_error_for_a_malformed_http_response_does_not_reveal_environment_values(
    server: ScriptedServer, sandbox: AsyncSandbox
) -> None:
    secret = "hunter2"

    async def send_malformed_response(request: web.Request) -> web.StreamResponse:
        assert request.transport is not None
        request.transport.write(b"HTTP/1.1 200 OK\r\nX: " + b"x" * 20_000)
        request.transport.close()
        return web.Response()

    server.requests += [send_malformed_response] * 100  # The client keeps trying.

    with pytest.raises(Unreachable) as caught:
        await sandbox.exec(["true"], env={"TOKEN": secret})

    assert secret not in "".join(traceback.format_exception(caught.value))


async def test_rejected_exec_raises_an_error_with_the_message_of_the_api_server(
    server: ScriptedServer, sandbox: AsyncSandbox
) -> None:
    for code, reason in ((403, "Forbidden"), (400, "BadRequest")):
        server.answer(status(code, reason, "because"), status=code).answer(a_pod())

    with pytest.raises(Forbidden, match="pods/exec in namespace default is not allowed: because"):
        await sandbox.exec(["true"])
    with pytest.raises(SandboxNotRunning, match="because"):
        await sandbox.exec(["true"])


async def test_websocket_is_retried_after_a_429_response(server: ScriptedServer, sandbox: AsyncSandbox) -> None:
    server.answer(status(429, "TooManyRequests"), status=429)
    server.answer(a_pod())
    server.requests.append(greet)
    server.answer(a_pod())

    async with sandbox.attach() as process:
        assert (await anext(process)).data == b"hello"


async def test_exec_error_blames_a_proxy_if_the_websocket_upgrade_is_dropped(
    server: ScriptedServer, sandbox: AsyncSandbox
) -> None:
    server.answer(NO_WEBSOCKET, status=400)

    with pytest.raises(Unreachable, match="a proxy does not forward websockets"):
        await sandbox.exec(["true"])


@pytest.mark.slow
@retries_briefly
async def test_exec_raises_sandbox_not_running_if_the_kubelet_answers_500_for_an_exited_container(
    server: ScriptedServer, sandbox: AsyncSandbox
) -> None:
    # A real kubelet responds to an exec request with 500 if the container has exited.
    server.answer(b"", status=500)

    with pytest.raises(SandboxNotRunning):
        await sandbox.exec(["true"])


async def test_reading_logs_raises_a_not_running_error_before_the_container_starts(
    server: ScriptedServer, sandbox: AsyncSandbox
) -> None:
    server.answer(status(400, "BadRequest", "is waiting to start"), status=400)

    with pytest.raises(SandboxNotRunning, match="waiting to start"):
        await sandbox.logs()
