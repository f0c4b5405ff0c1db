"""A TCP relay that simulates a network partition, broken connections, or a load balancer with an idle timeout."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event, Thread

import yaml


class Relay:
    """Forwards connections from one loopback port to another. After `cut` it never forwards data again.

    It closes a connection that has carried no data for `idle_seconds`.
    """

    def __init__(self, target_port: int, idle_seconds: float | None = None) -> None:
        self.port = 0
        self.idle_closes = 0
        self._idle_seconds = idle_seconds
        self._writers: set[asyncio.StreamWriter] = set()
        self._silent: set[asyncio.StreamWriter] = set()
        self._target_port = target_port
        self._loop = asyncio.new_event_loop()
        self._passes = True
        self._thread = Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        asyncio.run_coroutine_threadsafe(self._listen(), self._loop).result(10)

    def cut(self) -> None:
        """Drop all data from now on, without closing the connections."""
        self._passes = False

    def silence(self) -> None:
        """Stop forwarding on the open connections, without closing them. New connections work."""
        self._silent |= self._writers

    def disconnect(self) -> None:
        """Break the open connections. New connections work."""
        asyncio.run_coroutine_threadsafe(self._disconnect(), self._loop).result(10)

    def refuse_for(self, seconds: float) -> None:
        """Break the open connections and refuse new ones, like a server that restarts. Return once it listens again."""
        asyncio.run_coroutine_threadsafe(self._refuse_for(seconds), self._loop).result(seconds + 10)

    @contextmanager
    def disconnecting(self, pause_seconds: Callable[[], float]) -> Iterator[list[float]]:
        """Break the connections after each pause during a `with` block. Yield the list of the pauses so far."""
        pauses: list[float] = []
        is_over = Event()

        def repeat() -> None:
            while not is_over.wait(pause := pause_seconds()):
                self.disconnect()
                pauses.append(pause)

        thread = Thread(target=repeat, daemon=True)
        thread.start()
        try:
            yield pauses
        finally:
            is_over.set()
            thread.join(20)

    def close(self) -> None:
        asyncio.run_coroutine_threadsafe(self._end(), self._loop).result(10)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(10)
        self._loop.close()

    async def _disconnect(self) -> None:
        while self._writers:
            # asyncio's `abort` raises AttributeError if `close` had data left to send, and has finished since.
            with suppress(AttributeError):
                self._writers.pop().transport.abort()

    async def _refuse_for(self, seconds: float) -> None:
        self._server.close()
        await self._disconnect()
        await asyncio.sleep(seconds)
        await self._listen()

    async def _end(self) -> None:
        self._server.close()
        await self._disconnect()
        others = asyncio.all_tasks() - {asyncio.current_task()}
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)

    async def _listen(self) -> None:
        self._server = await asyncio.start_server(self._connected, "127.0.0.1", self.port)
        self.port = self._server.sockets[0].getsockname()[1]

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.CancelledError):
            try:
                there = await asyncio.open_connection("127.0.0.1", self._target_port)
            except OSError:
                writer.transport.abort()  # The client would otherwise wait for a server that is down.
                return
            self._writers |= {writer, there[1]}
            try:
                async with asyncio.timeout(self._idle_seconds) as idle:
                    await asyncio.gather(self._pass(reader, there[1], idle), self._pass(there[0], writer, idle))
            except TimeoutError:
                self.idle_closes += 1
                writer.close()
                there[1].close()

    async def _pass(self, source: asyncio.StreamReader, target: asyncio.StreamWriter, idle: asyncio.Timeout) -> None:
        while chunk := await source.read(65536):
            if self._idle_seconds is not None:
                idle.reschedule(self._loop.time() + self._idle_seconds)
            if target in self._silent:
                await asyncio.Event().wait()
            if self._passes:
                target.write(chunk)
                await target.drain()
        if self._passes and target not in self._silent:
            target.close()


def relayed(kubeconfig: Path, idle_seconds: float | None = None) -> Relay:
    """Start a relay to a kubeconfig's API server, and rewrite the kubeconfig to use the relay."""
    document = yaml.safe_load(kubeconfig.read_text())
    cluster = document["clusters"][0]["cluster"]
    relay = Relay(int(cluster["server"].rpartition(":")[2]), idle_seconds)
    cluster["server"] = f"https://127.0.0.1:{relay.port}"
    kubeconfig.write_text(yaml.safe_dump(document))
    return relay
