"""A stand-in for the API server and a kubelet that runs commands as local processes, in the shell of your choice."""

import asyncio
import json
import os
import shlex
import signal
from contextlib import asynccontextmanager, suppress
from subprocess import PIPE

from aiohttp import web
from aiohttp.test_utils import TestServer

from sandberth import AsyncClient
from sandberth.kube.api.kubeconfig import ClusterAccess
from tests.integration.support.relay import Relay
from tests.support.client_objects import a_sandbox
from tests.support.scripted_server import status

SUCCESS = {"status": "Success"}


class LocalNode:
    """Serves the Sandbox "box", its Pod, and exec. With `shell=None` the image seems to have no shell."""

    def __init__(self, shell, folder):
        self.sandbox = a_sandbox(phase="Running")
        owners = [{"uid": self.sandbox["metadata"]["uid"]}]
        self.pod = {"metadata": self.sandbox["metadata"] | {"ownerReferences": owners}, "status": {"phase": "Running"}}
        self.pod["spec"] = {"containers": [{"name": "sandbox"}]}
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(folder)}
        self.protocol = "v5.channel.k8s.io"
        # If `rejection` is set, the fake node fails every exec with that message and starts no process.
        self.rejection = None
        self.refused_execs = 0  # So many requests get a 500, as while the API server cannot reach the kubelet.
        self.refusal = (500, "")
        self.commands = []
        self.streams = []
        self.processes = []
        self.shell = shell
        self.folder = folder
        self.client = self.runner = self.site = self.port = self.relay = None  # `local_sandbox` sets them.

    async def refuse_connections(self):
        """Stop listening, but keep serving open connections. Return the function that listens again."""
        await self.site.stop()
        return web.TCPSite(self.runner, "127.0.0.1", self.port).start

    async def end_stream(self, index):
        """End an exec stream as a restarting kubelet does: with success, although the process still runs."""
        await self.streams[index].send_bytes(b"\x03" + json.dumps(SUCCESS).encode())

    def before_input(self, _data):
        """A test can replace this, and return False to lose a message."""
        return True

    async def handle(self, request):
        if not request.path.endswith("/exec"):
            body = self.pod if "/pods/" in request.path else self.sandbox
            return web.json_response(body or status(404, "NotFound", name="box"), status=200 if body else 404)
        if self.refused_execs:
            self.refused_execs -= 1
            return web.json_response(status(*self.refusal, "not now"), status=self.refusal[0])
        socket = web.WebSocketResponse(protocols=[self.protocol])
        await socket.prepare(request)
        words = request.query.getall("command")
        self.commands.append(words)
        self.streams.append(socket)
        with suppress(ConnectionError):
            await socket.send_bytes(b"\x03" + json.dumps(await self._run(socket, words)).encode())
            await socket.close()
        return socket

    def with_own_shell(self, words):
        """Replace the image's shell in a command, also where the leader starts the wrapper."""
        program, *arguments = words
        own = shlex.join(map(str, self.shell))
        if arguments[2:3] == [program]:
            arguments[1] = arguments[1].replace('exec "$0"', f"exec {own}")
        return [*self.shell, *arguments]

    async def _run(self, socket, words):
        if self.rejection:
            return {"status": "Failure", "message": self.rejection}
        if words[0] in ("/bin/sh", "sh"):
            if self.shell is None:
                return {"status": "Failure", "message": f'exec: "{words[0]}": executable file not found in $PATH'}
            words = self.with_own_shell(words)
        process = await asyncio.create_subprocess_exec(
            *words, stdin=PIPE, stdout=PIPE, stderr=PIPE, cwd=self.folder, env=self.environment, start_new_session=True
        )
        self.processes.append(process)
        feeding = asyncio.create_task(_feed(socket, process, self))
        await asyncio.gather(_copy(process.stdout, b"\x01", socket), _copy(process.stderr, b"\x02", socket))
        code = await process.wait()
        feeding.cancel()
        causes = [{"reason": "ExitCode", "message": str(128 - code if code < 0 else code)}]
        return {"reason": "NonZeroExitCode", "details": {"causes": causes}} if code else SUCCESS


async def _feed(socket, process, node):
    with suppress(ConnectionError):
        async for message in socket:
            if message.data[:1] == b"\0" and node.before_input(message.data[1:]):
                process.stdin.write(message.data[1:])
                await process.stdin.drain()
            elif message.data[:1] == b"\xff":
                process.stdin.close()
    process.stdin.close()


async def _copy(stream, channel, socket):
    with suppress(ConnectionError):
        while data := await stream.read(32_768):
            await socket.send_bytes(channel + data)
        stream._transport.close()
    # After a lost connection, containerd keeps the pipe open and no longer reads it.


@asynccontextmanager
async def local_sandbox(node, *, relayed=False, **client_options):
    """Yield the Sandbox of a LocalNode, and afterwards kill the process groups that it started."""
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", node.handle)
    server = TestServer(app, host="127.0.0.1")
    await server.start_server(shutdown_timeout=1)
    node.runner = server.runner
    (node.site,) = server.runner.sites
    node.port = server.port
    node.relay = Relay(server.port) if relayed else None
    access = ClusterAccess(f"http://127.0.0.1:{node.relay.port if relayed else server.port}")
    try:
        async with AsyncClient(access=access, **client_options) as client:
            node.client = client
            yield await client.get("box")
    finally:
        if relayed:
            node.relay.close()
        for process in node.processes:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process._transport.close()
            await process.wait()
        await server.close()


def cut_at(node, marker, *, is_delivered):
    """Break the connection once, when the client sends a message that contains `marker`."""

    def before_input(data):
        if marker not in data:
            return True
        del node.before_input
        node.relay.disconnect()
        return is_delivered

    node.before_input = before_input
