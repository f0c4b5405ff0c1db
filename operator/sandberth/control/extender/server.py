"""Serves POST /prioritize for kube-scheduler. It has no authentication, so it listens on loopback by default."""

import asyncio
from collections.abc import Callable

from aiohttp import web
from prometheus_client import Counter

from sandberth.control.extender.protocol import MAX_REQUEST_BYTES, InvalidRequestError, decode_request
from sandberth.control.extender.scorer import Scorer
from sandberth.core.errors import SandberthError
from sandberth.kube.listening import listening_socket

OUTCOMES = ("scored", "other-scheduler", "unknown-nodes", "not-ready", "invalid")
_BODY_TIMEOUT_SECONDS = 2.0
_TOO_LARGE = "the body has more than 4 MiB: set nodeCacheCapable: true for this extender"


class ExtenderServer:
    """The scheduler extender's HTTP server. If a request fails, kube-scheduler places the Pod by its own scores."""

    def __init__(self, scorer: Scorer, is_synced: Callable[[], bool], requests: Counter) -> None:
        self._scorer = scorer
        self._is_synced = is_synced
        self._requests = {outcome: requests.labels(outcome) for outcome in OUTCOMES}
        app = web.Application(client_max_size=MAX_REQUEST_BYTES)
        app.router.add_post("/prioritize", self._prioritize)
        self._runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1, auto_decompress=False)

    async def start(self, host: str, port: int) -> int:
        """Listen, and return the port; 0 selects a free one. Raises SandberthError if it is in use."""
        await self._runner.setup()
        try:
            sock = listening_socket(host, port)
        except OSError as error:
            raise SandberthError(f"cannot listen on {host}:{port}; --port names another port: {error}") from error
        await web.SockSite(self._runner, sock).start()
        return int(sock.getsockname()[1])

    async def stop(self) -> None:
        await self._runner.cleanup()

    async def _prioritize(self, request: web.Request) -> web.Response:
        if not self._is_synced():
            return self._reject("not-ready", 503, "the first lists are not complete")
        if (request.content_length or 0) > MAX_REQUEST_BYTES:
            return self._reject("invalid", 413, _TOO_LARGE)
        try:
            async with asyncio.timeout(_BODY_TIMEOUT_SECONDS):
                content = await request.read()
            outcome, body = self._scorer.recommend(decode_request(content))
        except web.HTTPRequestEntityTooLarge:
            return self._reject("invalid", 413, _TOO_LARGE)
        except (TimeoutError, ConnectionError):
            return self._reject("invalid", 408, "the body is incomplete")
        except InvalidRequestError as error:
            return self._reject("invalid", 400, str(error))
        self._requests[outcome].inc()
        return web.Response(body=body, content_type="application/json")

    def _reject(self, outcome: str, status: int, message: str) -> web.Response:
        self._requests[outcome].inc()
        return web.Response(status=status, text=f"{message}\n")
