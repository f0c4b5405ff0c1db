"""Forwards a local port to the dashboard of the leader Pod, and switches Pods when the leader changes."""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial

import typer

from sandberth.client.channels import PROTOCOLS
from sandberth.client.ports import Address, listen, relay
from sandberth.client.tasks import Tasks
from sandberth.client.threads import in_thread
from sandberth.core.errors import SandberthError
from sandberth.kube.api import operatorpod
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.listing import list_objects
from sandberth.kube.api.paths import lease_path, pod_path
from sandberth.kube.api.websocket import PingingWebSocket

_POLL_SECONDS = 2.0
_ATTEMPTS = 30  # Stop looking for a leader after a minute, because one is then unlikely to appear.


class LeaderForward:
    """Forwards a local port to the leader of `program`, which is "operator" or "scheduler"."""

    def __init__(self, client: Client, program: str, namespace: str) -> None:
        self._client = client
        self._program = program
        self._namespace = namespace

    async def run(self, port: int, show: Callable[[str], None]) -> None:
        """Forward until cancelled, and call `show` with the local URL. Raises SandberthError if there is no leader."""
        connections = Tasks()
        pod, remote = await self._find_leader()
        # Open one test connection to the leader's Pod, so that a missing permission is reported before a browser opens.
        async with AsyncExitStack() as stack:
            await self._connect(pod, remote, stack)

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            connections.start(pod, "", relay(reader, writer, partial(self._connect, pod, remote), f"Pod {pod}"))

        server = await listen(Address("127.0.0.1", port), accept)
        try:
            await in_thread(show, f"{Address(*server.sockets[0].getsockname()).url}/")
            typer.echo(f"Forwarding to Pod {pod}; press Ctrl-C to stop.")
            while True:
                previous = pod
                pod, remote = await self._poll_leader()
                if pod != previous:
                    # Close the connections to the former leader, so that the browser reconnects to the new one.
                    await connections.stop(previous)
                    typer.echo(f"Now forwarding to Pod {pod}.")
        finally:
            server.close()
            await connections.stop_all()

    async def _connect(self, pod: str, port: int, stack: AsyncExitStack) -> PingingWebSocket:
        path = f"{pod_path(self._namespace, pod)}/portforward"
        try:
            socket = self._client.websocket(path, [("ports", str(port))], protocols=PROTOCOLS)
            return await stack.enter_async_context(socket)
        except ApiError as error:
            if error.status != 403:
                raise
            # Name the exact permission instead of suggesting the ClusterRole `edit` as usual, because `edit` would
            # grant too much in Sandberth's own namespace.
            needed = f"you need get and create on pods/portforward in namespace {self._namespace}"
            raise SandberthError(f"{error.message}; {needed}") from error

    async def _poll_leader(self) -> tuple[str, int]:
        for _ in range(_ATTEMPTS):
            await asyncio.sleep(_POLL_SECONDS)
            try:
                return await self._find_leader()
            except SandberthError as error:
                last = error
        raise last

    async def _find_leader(self) -> tuple[str, int]:
        """Return the leader's Pod name and dashboard port. Raises SandberthError with a suggested fix."""
        program = self._program
        namespace = self._namespace
        name = operatorpod.OBJECT_NAMES[self._program]
        try:
            lease = await self._client.get(lease_path(namespace, name))
        except ApiError as error:
            if not error.not_found:
                raise
            lease = None
        selector = {"labelSelector": operatorpod.selector_of(program)}
        pods = await list_objects(self._client, pod_path(namespace), selector)
        try:
            pod = operatorpod.leading_pod(pods, lease, program)
        except operatorpod.NoOperatorPod as error:
            fix = "use --namespace for another namespace, or --name for a local cluster"
            raise SandberthError(f"no {program} found in namespace {namespace}: {error}; {fix}") from error
        if not (port := operatorpod.page_port(pod)):
            raise SandberthError(
                f"the dashboard is switched off: the {program} has no {operatorpod.PAGE_OPTION}; switch it on with: "
                f"kubectl --namespace {namespace} set env deployment/{name} {operatorpod.PAGE_VARIABLE}=8090"
            )
        return pod["metadata"]["name"], port
