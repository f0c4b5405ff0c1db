"""Opens websockets to the Pod of a Sandbox: exec, attach and portforward."""

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from http import HTTPStatus

from sandberth.client import channels
from sandberth.client.errors import SandboxNotRunning
from sandberth.client.locating import LocatedPod, Locator
from sandberth.client.outages import is_outage
from sandberth.client.rejections import translate_pod_error
from sandberth.client.requests import SandboxApi
from sandberth.core.errors import SandberthError
from sandberth.kube.api import clock
from sandberth.kube.api.errors import ApiError, NotConnected, Unreachable
from sandberth.kube.api.retries import client_pause
from sandberth.kube.api.websocket import PingingWebSocket

_BUSY_CODES = frozenset({429, 503})
# A kubelet that has just restarted knows no Pods. From Kubernetes 1.36 on, its plain-text 404 answers the handshake.
_POD_UNKNOWN_TO_KUBELET = "pod does not exist"


class NodeError(SandboxNotRunning):
    """The node has not served a request, which can mean a stopped container or a kubelet that is down or starting."""


@dataclass(frozen=True, slots=True)
class Sockets:
    """Opens websockets to the Pod of one Sandbox. Errors name the Sandbox instead of the Pod."""

    requests: SandboxApi
    locator: Locator
    namespace: str
    name: str

    async def open_confirmed(
        self, stack: AsyncExitStack, pod: LocatedPod, subresource: str, query: Sequence[tuple[str, str]]
    ) -> PingingWebSocket:
        """Open a websocket, and return it only if it leads to `pod`. Raises SandboxNotFound otherwise.

        The request itself must have no effect, because the caller may repeat it in the Sandbox's next Pod.
        """
        # A temporary stack closes the socket at once if `confirm` fails. Otherwise the caller's stack takes it over.
        async with AsyncExitStack() as unconfirmed:
            socket = await self.open(unconfirmed, pod, subresource, query)
            await self.locator.confirm(pod)
            stack.push_async_exit(unconfirmed.pop_all())
        return socket

    async def open(
        self,
        stack: AsyncExitStack,
        pod: LocatedPod,
        subresource: str,
        query: Sequence[tuple[str, str]],
        *,
        is_repeatable: bool = True,
    ) -> PingingWebSocket:
        """Open a websocket that closes with `stack`. Retry a busy or absent server, but not a lost response."""
        if pod.ending:
            raise SandboxNotRunning(self.namespace, self.name, f"has no running container: {pod.ending}")
        path = f"{pod.path}/{subresource}"
        connection = await self.requests.connection()
        deadline = clock.now() + self.requests.timeout_seconds
        failures = 0
        last_error = None
        try:
            async with clock.timeout_at(deadline):
                while True:
                    try:
                        opening = connection.websocket(path, query, protocols=channels.PROTOCOLS)
                        return await stack.enter_async_context(opening)
                    except (ApiError, NotConnected) as error:
                        self.requests.outages.record(error)
                        if isinstance(error, ApiError) and self._is_final(error, is_repeatable=is_repeatable):
                            raise self._rejection(error, subresource) from error
                        failures += 1
                        last_error = error
                        await asyncio.sleep(client_pause(error, failures, deadline - clock.now()))
                    # Before the next try, check that no other Pod has taken the name during the pause.
                    await self.locator.confirm(pod)
        except TimeoutError as error:
            raise Unreachable("GET", path, last_error or error) from error

    async def check_access(self, pod: LocatedPod, subresource: str) -> None:
        """Raise Forbidden if the user may not use a Pod subresource, or SandboxNotFound if the Pod is gone."""
        connection = await self.requests.connection()
        try:
            await connection.get(f"{pod.path}/{subresource}")
        except ApiError as error:
            # This GET always fails, because it has no websocket upgrade. Only these errors show a real problem.
            if error.status in {HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND} or error.node_lacks_address:
                raise self._rejection(error, subresource) from error

    def _is_final(self, error: ApiError, *, is_repeatable: bool) -> bool:
        if is_outage(error) and not is_repeatable:
            return True  # A proxy also answers 503 if its connection broke after it had passed the request on.
        return error.status not in _BUSY_CODES and not self.requests.outages.may_explain(error)

    def _rejection(self, error: ApiError, subresource: str) -> SandberthError:
        if _is_from_node(error):
            text = "has no running container, or its node does not respond"
            return NodeError(self.namespace, self.name, text, message=error.message)
        translated = self.requests.translate_error(
            error, "create and get", f"pods/{subresource}", self.namespace, self.name
        )
        return translate_pod_error(translated, self.namespace, self.name)


def _is_from_node(error: ApiError) -> bool:
    if error.status == HTTPStatus.NOT_FOUND:
        return not error.reason and _POD_UNKNOWN_TO_KUBELET in error.message
    return error.status == HTTPStatus.INTERNAL_SERVER_ERROR and not error.node_lacks_address
