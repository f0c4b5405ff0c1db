"""Authenticated requests from the per-node reporter to one server.

The reporter avoids `kube.api.client`, because that imports aiohttp, which would cost 25 MiB on every node.
"""

import asyncio
from typing import Any, Final

import msgspec

from sandberth.core.errors import SandberthError
from sandberth.kube.api.connections import Connections, Response
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.kubeconfig import ClusterAccess, Login
from sandberth.kube.api.paths import JSON

# The size limit leaves a wide margin, because a kubelet's list of 100 Pods is about 1 MiB.
MAX_RESPONSE_BYTES: Final = 64 * 2**20


class Connection:
    """An HTTP client that sends one request at a time. Each try times out after `timeout_seconds`."""

    def __init__(self, access: ClusterAccess, timeout_seconds: float) -> None:
        if access.proxy:
            raise SandberthError(f"{access.server} is behind the proxy {access.proxy}, which is not supported here")
        self._access = access
        self._timeout_seconds = timeout_seconds
        self._connections = Connections(access, 1, max_response_bytes=MAX_RESPONSE_BYTES)

    async def request(self, method: str, path: str, body: Any = None, content_type: str = JSON) -> bytes:
        """Return the response body. Raises ApiError and Unreachable, as `kube.api.client.Client` does.

        After a 401 the request is retried once if the login has changed.
        """
        headers = {"Accept": JSON} if body is None else {"Accept": JSON, "Content-Type": content_type}
        content = b"" if body is None else msgspec.json.encode(body)

        async def send(login: Login) -> Response:
            try:
                async with asyncio.timeout(self._timeout_seconds):
                    return await self._connections.exchange(method, path, login, headers, content)
            # ValueError means that the server's host name or the bearer token is malformed.
            except (OSError, ValueError) as error:
                raise Unreachable(method, path, error) from error

        login = self._access.login()
        response = await send(login)
        if response.status == 401 and (fresh := self._access.renewed(login)) != login:
            response = await send(fresh)
        if response.status >= 300:
            raise ApiError.from_response(response.status, response.content, response.retry_after)
        return response.content
