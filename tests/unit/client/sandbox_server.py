"""A server on loopback whose Sandboxes are ready at once. It has a thread of its own, and so outlives `asyncio.run`."""

import asyncio
import re
import threading
import uuid
from collections import Counter
from contextlib import contextmanager

from aiohttp import web

from sandberth.kube.api.kubeconfig import ClusterAccess
from tests.support.scripted_server import status

READY = [
    {"type": kind, "status": "True", "reason": kind, "lastTransitionTime": "2030-01-01T00:00:00Z"}
    for kind in ("Placed", "Ready")
]


def failure(code, reason, **details):
    return web.json_response(status(code, reason, **details), status=code)


def shell_answers(script):
    """Return the messages with which a container's shell answers a script, if every command succeeds."""
    if token := re.search(rb"\nsb_prepare (\w+)", script[-200:]):
        answer = token[1] + b" 7 6 raw 0 1.00\n"
    elif b"\nsb_run " in script and (token := re.search(rb"sb_token=(\w{32})", script)):
        answer = b"\x1e%bstart 7 8 1.00\x1e\x1e%bend 0 1.00 next\x1e" % (token[1], token[1])
    else:
        return []
    return [channel + answer for channel in (b"\1", b"\2")]


async def _serve_shell(request):
    socket = web.WebSocketResponse(protocols=["v5.channel.k8s.io"])
    await socket.prepare(request)
    async for script in socket:
        for message in shell_answers(script.data):
            await socket.send_bytes(message)
    return socket


class SandboxServer:
    def __init__(self):
        self.access = None
        self.sandboxes = {}
        self.most_sandboxes = 0
        self.requests = Counter()
        self.failures = {}  # The code and reason with which each request of a method fails.
        self.hanging = set()  # Requests of these methods take effect, but get no response.
        self.is_hanging = threading.Event()

    async def handle(self, request):
        if "watch" in request.query:
            await asyncio.Event().wait()
        if request.path.endswith("/exec"):
            return await _serve_shell(request)
        self.requests[request.method] += 1
        if request.method in self.failures:
            return failure(*self.failures[request.method])
        body = await request.json() if request.can_read_body else {}
        response = self._create(body) if request.method == "POST" else self._answer(request, body)
        if request.method in self.hanging:
            self.is_hanging.set()
            await asyncio.Event().wait()
        return response

    def _create(self, body):
        name = body["metadata"]["name"]
        if name in self.sandboxes:
            return failure(409, "AlreadyExists", name=name)
        body["metadata"] |= {"uid": str(uuid.uuid4()), "resourceVersion": "1"}
        self.sandboxes[name] = body | {"status": {"phase": "Running", "conditions": READY}}
        self.most_sandboxes = max(self.most_sandboxes, len(self.sandboxes))
        return web.json_response(self.sandboxes[name])

    def _answer(self, request, options):
        name = request.path.rpartition("/")[2]
        if name in {"api", "sandboxes"}:
            return web.json_response({"metadata": {"resourceVersion": "1"}, "items": []})
        if name not in self.sandboxes:
            return failure(404, "NotFound", name=name)
        if "/pods/" in request.path:
            metadata = self.sandboxes[name]["metadata"]
            owners = {"ownerReferences": [{"uid": metadata["uid"]}]}
            return web.json_response({"metadata": metadata | owners, "spec": {"containers": [{"name": "sandbox"}]}})
        required_uid = options.get("preconditions", {}).get("uid")
        stored_uid = self.sandboxes[name]["metadata"].get("uid")
        if required_uid and stored_uid and required_uid != stored_uid:
            return failure(409, "Conflict", name=name)
        return web.json_response(self.sandboxes.pop(name) if request.method == "DELETE" else self.sandboxes[name])


@contextmanager
def sandbox_server():
    server = SandboxServer()
    is_listening = threading.Event()
    should_stop = threading.Event()

    async def serve():
        runner = web.ServerRunner(web.Server(server.handle, handler_cancellation=True), shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        server.access = ClusterAccess(f"http://127.0.0.1:{runner.addresses[0][1]}")
        is_listening.set()
        await asyncio.to_thread(should_stop.wait)
        await runner.cleanup()

    thread = threading.Thread(target=lambda: asyncio.run(serve()))
    thread.start()
    is_listening.wait()
    try:
        yield server
    finally:
        should_stop.set()
        thread.join()
