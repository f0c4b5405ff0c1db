"""Tests which Pod `sandberth dashboard` forwards to and which errors it prints, using a fake API server."""

import asyncio
import json
import os
import re
import signal
import socket

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from tests.released.outputs import a_kubeconfig
from tests.support.operator_pods import a_lease, an_operator_pod
from tests.support.processes import SANDBERTH
from tests.support.scripted_server import status

ON = ["operator", "--dashboard-port=8090"]


class Cluster:
    """A fake API server. Its Pods reply to forwarded data with their namespace, name and port, and the data."""

    def __init__(self, folder):
        self.folder = folder
        self.program = "sandberth-operator"
        self.forbidden = None
        self.processes = []
        self.lead("a", args=ON)

    def lead(self, name, **container):
        self.pods = [an_operator_pod("standby", **container), an_operator_pod(name, **container)]
        self.lease = a_lease(f"{name}_1")

    async def respond(self, request):
        namespace, resource, *rest = request.path.partition("/namespaces/")[2].split("/")
        resource = "/".join([resource, *rest[1:]])
        if resource == self.forbidden:
            message = f'User "u" cannot get resource "{resource}" in API group "" in the namespace "{namespace}"'
            return web.json_response(status(403, "Forbidden", message), status=403)
        if resource == "pods/portforward":
            return await self.forward(request, f"{namespace}/{rest[0]}")
        if resource == "pods" and request.query["labelSelector"] == f"app.kubernetes.io/name={self.program}":
            return web.json_response({"metadata": {"resourceVersion": "1"}, "items": self.pods})
        if (resource, rest) == ("leases", [self.program]) and self.lease:
            return web.json_response(self.lease)
        return web.json_response(status(404, "NotFound"), status=404)

    async def forward(self, request, pod):
        stream = web.WebSocketResponse(protocols=["v4.channel.k8s.io"])
        port = int(request.query["ports"])
        await stream.prepare(request)
        for channel in (b"\x00", b"\x01"):
            await stream.send_bytes(channel + port.to_bytes(2, "little"))
        async for message in stream:
            await stream.send_bytes(f"\x00{pod}:{port} ".encode() + message.data[1:])
        return stream

    async def start(self, *arguments):
        """Start the command with a PATH that has no kubectl."""
        changes = {"PATH": self.folder, "XDG_CACHE_HOME": self.folder, "KUBECONFIG": self.folder / "kubeconfig"}
        process = await asyncio.create_subprocess_exec(
            *(SANDBERTH, "dashboard", "--no-open", *arguments),
            env=os.environ | {name: str(value) for name, value in changes.items()},
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        self.processes.append(process)
        return process

    async def error_of(self, *arguments):
        process = await self.start(*arguments)
        out, error = await process.communicate()
        assert (process.returncode, out) == (1, b"")
        (line,) = error.decode().splitlines()
        return line


@pytest.fixture
async def cluster(tmp_path):
    cluster = Cluster(tmp_path)
    app = web.Application()
    app.router.add_get("/{path:.*}", cluster.respond)
    async with TestServer(app) as server:
        (tmp_path / "kubeconfig").write_text(json.dumps(a_kubeconfig(f"http://127.0.0.1:{server.port}")))
        yield cluster
        for process in cluster.processes:
            if process.returncode is None:
                process.kill()
                await process.communicate()


async def printed_port(process):
    """Read the command's first two lines, which must name Pod a, and return the local port."""
    line = await process.stdout.readline()
    found = re.fullmatch(rb"The dashboard is at http://127\.0\.0\.1:(\d+)/\n", line)
    assert found, line
    assert await process.stdout.readline() == b"Forwarding to Pod a; press Ctrl-C to stop.\n"
    return int(found[1])


async def reply_at(port):
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"hello\n")
    reply = await reader.readline()
    writer.close()
    return reply.decode()


@pytest.mark.slow
@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGTERM])
async def test_dashboard_forwards_the_given_port_to_the_leader_pod_until_interrupted(cluster, stop):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    process = await cluster.start("--port", str(port), "--context", "c", "-n", "other")

    assert await printed_port(process) == port
    assert await reply_at(port) == "other/a:8090 hello\n"

    process.send_signal(stop)
    assert await process.communicate() == (b"", b"")
    assert process.returncode == 0


@pytest.mark.slow
async def test_dashboard_closes_old_connections_and_keeps_its_local_port_when_the_leader_changes(cluster):
    process = await cluster.start()
    port = await printed_port(process)
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"hello\n")
    await reader.readline()

    cluster.lead("b", args=ON)

    assert await process.stdout.readline() == b"Now forwarding to Pod b.\n"
    assert await reader.read() == b""
    writer.close()
    assert await reply_at(port) == "sandberth-system/b:8090 hello\n"


@pytest.mark.slow
async def test_dashboard_command_port_forwards_to_a_ready_operator_pod_if_there_is_no_leader_lease(cluster):
    cluster.pods = [an_operator_pod("b", ready=False), an_operator_pod("a", args=ON)]
    cluster.lease = None

    assert await reply_at(await printed_port(await cluster.start())) == "sandberth-system/a:8090 hello\n"


@pytest.mark.slow
async def test_dashboard_command_with_the_scheduler_option_port_forwards_to_the_leading_scheduler_pod(cluster):
    cluster.program = "sandberth-scheduler"
    cluster.lead("a", args=["scores", "--dashboard-port=8091"])

    assert await reply_at(await printed_port(await cluster.start("--scheduler"))) == "sandberth-system/a:8091 hello\n"


@pytest.mark.slow
async def test_error_for_a_disabled_dashboard_gives_the_command_to_enable_it(cluster):
    cluster.lead("a")

    assert await cluster.error_of() == (
        "sandberth: the dashboard is switched off: the operator has no --dashboard-port; switch it on with: "
        "kubectl --namespace sandberth-system set env deployment/sandberth-operator SANDBERTH_DASHBOARD_PORT=8090"
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("resource", "text"),
    [
        ("leases", "u may not get leases in namespace sandberth-system;"),
        ("pods", "u may not get pods in namespace sandberth-system;"),
        ("pods/portforward", "you need get and create on pods/portforward in namespace sandberth-system"),
    ],
)
async def test_dashboard_error_names_the_missing_permission(cluster, resource, text):
    cluster.forbidden = resource

    assert text in await cluster.error_of()


@pytest.mark.slow
async def test_dashboard_error_names_the_local_port_if_it_is_in_use(cluster):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]

        assert f"cannot listen on 127.0.0.1:{port}" in await cluster.error_of("--port", str(port))


@pytest.mark.slow
async def test_dashboard_error_names_the_namespace_if_no_operator_is_found(cluster):
    cluster.pods = []

    assert await cluster.error_of("--namespace", "elsewhere") == (
        "sandberth: no operator found in namespace elsewhere: no Pod with the label "
        "app.kubernetes.io/name=sandberth-operator; "
        "use --namespace for another namespace, or --name for a local cluster"
    )


@pytest.mark.slow
async def test_dashboard_error_for_a_missing_cluster_gives_the_command_to_start_it(cluster):
    assert "sandberth cluster up --name nowhere" in await cluster.error_of("--name", "nowhere")
