"""Gives each request its login, and repeats the request once if the server rejects a login that can be renewed."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping

from sandberth import __version__
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.kubeconfig import ClusterAccess, Login

COMMON_HEADERS: Mapping[str, str] = {
    "Accept-Encoding": "identity",  # Compressing large lists would cost the API server more than it saves.
    "User-Agent": f"sandberth/{__version__}",
}
# Reuse an idle connection for at most this long, because the API server and kubelets close it after 90 s.
KEEP_ALIVE_SECONDS = 60.0


class Logins:
    """The logins of one client in one event loop. A credential plugin runs in a thread, once for all who wait."""

    def __init__(self, access: ClusterAccess) -> None:
        self._access = access
        self._logging_in = asyncio.Lock()

    async def current(self) -> Login:
        if not self._access.tokens.takes_long():
            return self._access.login()
        async with self._logging_in:
            return await asyncio.to_thread(self._access.login)

    async def send[T](self, request: Callable[[Login], Awaitable[T]]) -> T:
        """Call `request` with the current login, and after a 401 once more if there is a newer one."""
        login = await self.current()
        try:
            return await request(login)
        except ApiError as error:
            if error.status != 401:
                raise
            async with self._logging_in:
                renewed = await asyncio.to_thread(self._access.renewed, login)
            if renewed == login:
                raise
        return await request(renewed)
