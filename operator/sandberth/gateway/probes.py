"""Serves /livez, /readyz and /metrics."""

import asyncio
from collections.abc import Callable

from aiohttp import web
from prometheus_client import CONTENT_TYPE_LATEST, generate_latest

from sandberth.gateway.callers import Callers
from sandberth.gateway.rules import PROBE_PORT
from sandberth.kube.listening import listening_socket


async def serve_probes(callers: Callers, is_ready: Callable[[], bool]) -> asyncio.Server:
    async def answer(request: web.BaseRequest) -> web.Response:
        if request.path == "/metrics":
            return web.Response(body=generate_latest(), headers={"Content-Type": CONTENT_TYPE_LATEST})
        if request.path == "/readyz" and not is_ready():
            return web.Response(status=503, text="no operator has sent the lists yet\n")
        return web.Response(status=200 if request.path in {"/livez", "/readyz"} else 404)

    class ClosedToSandboxes(web.Server):
        """This port has no budget, and its metrics show what other tenants do."""

        def connection_made(self, handler: web.RequestHandler, transport: asyncio.Transport) -> None:
            super().connection_made(handler, transport)
            address, *_ = transport.get_extra_info("peername") or ("",)
            if callers.is_sandbox(address.removeprefix("::ffff:")):
                asyncio.get_running_loop().call_soon(transport.abort)  # aiohttp must first start its handler.

    server = ClosedToSandboxes(answer, access_log=None)
    return await asyncio.get_running_loop().create_server(server, sock=listening_socket("::", PROBE_PORT))
