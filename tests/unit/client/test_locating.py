"""Tests how exec and logs find the right Pod after a warm start, using a scripted server."""

import asyncio
import json

import pytest
from aiohttp import web

from sandberth import AsyncClient, Forbidden, SandboxNotFound, SandboxNotRunning
from sandberth.kube.podbuilding.launcher import EXECUTABLE, PROGRAM_FILE
from tests.support.client_objects import a_pod, a_sandbox
from tests.support.scripted_server import document, scripted_server, status

LAUNCHER = [EXECUTABLE, "exec", PROGRAM_FILE]


def warm(pod="pool-1", phase="Running", **metadata):
    return a_sandbox(**metadata) | {"status": {"phase": phase, "podName": pod, "placement": {"pool": "pool"}}}


async def send_and_close(request, *messages):
    socket = web.WebSocketResponse(protocols=["v5.channel.k8s.io"])
    await socket.prepare(request)
    for message in messages:
        await socket.send_bytes(message)
    await socket.close()
    return socket


async def missing_shell(request):
    """Answer an exec as the launcher of a warm Pod does if the image lacks the shell."""
    shell = request.query.getall("command")[-2]
    error = f'exec: "{shell}": executable file not found in $PATH\n'
    exit_127 = {"reason": "NonZeroExitCode", "details": {"causes": [{"reason": "ExitCode", "message": "127"}]}}
    return await send_and_close(request, b"\x02" + error.encode(), b"\x03" + json.dumps(exit_127).encode())


async def finished(request):
    return await send_and_close(request, b'\x03{"status": "Success"}')


WITHOUT_SHELL = [missing_shell, document(a_pod()), missing_shell, document(a_pod()), finished]


def commands(server):
    return [request.query.getall("command") for request in server.seen if "command" in request.query]


def used_subresources(server):
    return [request.path.partition("/pods/")[2] for request in server.seen if "container" in request.query]


@pytest.fixture
async def server():
    async with scripted_server() as script:
        yield script


@pytest.fixture
async def client(server):
    async with AsyncClient(access=server.access, request_timeout=20) as client:
        yield client


@pytest.fixture
async def sandbox(server, client):
    server.answer(warm())
    return await client.get("box")


async def test_logs_are_read_from_a_warm_pod_only_once_the_sandbox_owns_that_pod(server, sandbox):
    server.answer(a_pod("pool")).answer(warm()).answer(a_pod("another")).answer(warm(None, "Pending"))
    server.answer(warm("pool-2")).answer(a_pod()).answer(b"mine").answer(a_pod())

    assert await sandbox.logs() == "mine"
    assert used_subresources(server) == ["pool-2/log"]
    # Reading logs does not update the Sandbox's cached `pod_name`. Only wait() and refresh() do.
    assert sandbox.pod_name == "pool-1"


async def test_exec_waits_for_a_new_pod_if_the_sandbox_failed_to_take_a_warm_pod(server, sandbox):
    server.answer(status(404, "NotFound"), status=404).answer(a_sandbox(phase="Starting"))
    server.answer(a_sandbox(phase="Running")).answer(a_pod())
    server.requests.extend(WITHOUT_SHELL)

    await sandbox.exec(["true"])

    assert set(used_subresources(server)) == {"box/exec"}
    assert commands(server)[-1] == ["true"]


@pytest.mark.parametrize("phase", ["", "Running"])
async def test_client_reads_logs_from_a_warm_pod_that_the_sandbox_took_after_the_client_fetched_the_sandbox(
    server, client, phase
):
    server.answer(a_sandbox(phase=phase))
    if phase:
        server.answer(status(404, "NotFound"), status=404)
    server.answer(warm()).answer(a_pod()).answer(b"\ntwo\n").answer(a_pod()).answer(status(404, "NotFound"), status=404)
    sandbox = await client.get("box")

    assert [line async for line in sandbox.logs(follow=True)] == ["", "two"]
    assert used_subresources(server)[-1] == "pool-1/log"


@pytest.mark.parametrize(("later", "text"), [(warm(phase="Failed"), "has no Pod"), (warm(uid="u-2"), "recreated")])
async def test_exec_stops_waiting_for_a_pod_if_the_sandbox_fails_or_is_recreated(server, sandbox, later, text):
    server.answer(a_pod("u-2")).answer(later).answer(a_pod("u-2"))

    with pytest.raises(SandboxNotFound, match=text):
        await sandbox.exec(["true"])
    assert used_subresources(server) == []


async def test_logs_error_for_a_missing_pod_says_that_the_sandbox_has_ended(server, client):
    server.answer(a_sandbox(phase="Running")).answer(status(404, "NotFound"), status=404)
    server.answer(a_sandbox(phase="Succeeded")).answer(status(404, "NotFound"), status=404)

    with pytest.raises(SandboxNotFound, match=r"has no Pod: it has ended \(Succeeded\)"):
        await (await client.get("box")).logs()


@pytest.mark.slow
async def test_reading_logs_stops_waiting_for_the_pod_of_the_sandbox_after_the_request_timeout(server):
    for _ in range(20):
        server.answer(warm()).answer(a_pod("pool"))

    async with AsyncClient(access=server.access, request_timeout=1) as client:
        with pytest.raises(SandboxNotRunning, match="owns no running Pod after 1 s"):
            await (await client.get("box")).logs()


async def test_exec_cancelled_while_waiting_for_a_pod_sends_no_kill_command(server, sandbox):
    server.answer(a_pod("another"))
    running = asyncio.create_task(sandbox.exec(["true"]))
    await server.until_seen(3)

    running.cancel()

    with pytest.raises(asyncio.CancelledError):
        await running
    assert used_subresources(server) == []


async def test_logs_error_names_the_missing_permission_to_get_pods(server, sandbox):
    server.answer(status(403, "Forbidden"), status=403)

    with pytest.raises(Forbidden, match="get pods in namespace default"):
        await sandbox.logs()


@pytest.mark.parametrize(
    ("program", "container", "prefix"), [(EXECUTABLE, None, LAUNCHER), (EXECUTABLE, "proxy", []), ("sleep", None, [])]
)
async def test_exec_prefixes_commands_with_the_warm_pod_launcher_only_if_that_launcher_started_the_container(
    server, sandbox, program, container, prefix
):
    server.answer(a_pod(program=program))
    server.requests.extend(WITHOUT_SHELL)

    await sandbox.exec(["true"], container=container)

    beginnings = [words[: len(prefix) + 1] for words in commands(server)]
    assert beginnings == [[*prefix, "/bin/sh"], [*prefix, "sh"], [*prefix, "true"]]
    assert used_subresources(server) == ["pool-1/exec"] * 3
