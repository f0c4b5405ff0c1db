"""Runs an informer against a scripted server, and builds the lists and events that the server sends."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from random import Random
from typing import Any

from sandberth.kube.api.client import Client
from sandberth.kube.api.informer import Informer
from sandberth.kube.api.store import Store
from tests.support.scripted_server import ScriptedServer, line

PATH = "/api/v1/pods"
DEADLINE_SECONDS = 60.0
POLL_SECONDS = 0.001


@dataclass(frozen=True)
class FakeObject:
    """A minimal object with metadata and one value, which the informer under test decodes."""

    uid: str
    namespace: str
    name: str
    resource_version: int
    value: str


def a_pod(name: str, version: int, value: Any = "") -> dict[str, Any]:
    metadata = {"uid": f"uid-{name}", "namespace": "team", "name": name, "resourceVersion": str(version)}
    return {"metadata": metadata, "value": value}


def a_list(*items: dict[str, Any], version: int, more: str = "") -> dict[str, Any]:
    metadata = {"resourceVersion": str(version)}
    if more:
        metadata["continue"] = more
    return {"kind": "PodList", "metadata": metadata, "items": list(items)}


def a_bookmark(version: int) -> bytes:
    return line("BOOKMARK", {"metadata": {"resourceVersion": str(version)}})


def decode(content: bytes) -> FakeObject:
    item = json.loads(content)
    metadata = item["metadata"]
    if not isinstance(item["value"], str):
        raise TypeError("value")
    return FakeObject(
        metadata["uid"], metadata["namespace"], metadata["name"], int(metadata["resourceVersion"]), item["value"]
    )


class RunningInformer:
    """Holds a running informer and its server, and records its store's notifications.

    "+a" means that the object "a" was added, "~a" that it changed, and "-a" that it was deleted.
    """

    def __init__(self, server: ScriptedServer, informer: Informer[FakeObject]) -> None:
        self.server = server
        self.informer = informer
        self.store = informer.store
        self.notifications: list[str] = []
        self._changed = asyncio.Event()
        self.store.subscribe(self._listen)

    def _listen(self, old: FakeObject | None, new: FakeObject | None) -> None:
        if old is None:
            sign = "+"
        elif new is None:
            sign = "-"
        else:
            sign = "~"
        item = new or old
        assert item is not None
        self.notifications.append(f"{sign}{item.name}")
        self._changed.set()

    async def until_notified(self, *expected: str) -> None:
        async with asyncio.timeout(DEADLINE_SECONDS):
            while len(self.notifications) < len(expected):
                self._changed.clear()
                await self._changed.wait()
        assert self.notifications == list(expected), self.notifications

    async def until_version(self, version: int) -> None:
        await until(lambda: self.store.resource_version >= version)


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(DEADLINE_SECONDS):
        while not condition():  # noqa: ASYNC110 - There is no event to wait for.
            await asyncio.sleep(POLL_SECONDS)


@asynccontextmanager
async def running_informer(
    server: ScriptedServer,
    client: Client,
    *,
    idle_seconds: float = DEADLINE_SECONDS,
    # The default clock stands still, so that a slow machine cannot change how long a watch seems to last.
    clock: Callable[[], float] = lambda: 0.0,
) -> AsyncIterator[RunningInformer]:
    informer = Informer(
        client,
        PATH,
        Store[FakeObject](),
        decode,
        rng=Random(0),
        page_size=2,
        idle_seconds=idle_seconds,
        clock=clock,
    )
    running = RunningInformer(server, informer)
    task = asyncio.create_task(informer.run())
    try:
        yield running
        assert not task.done()
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task
        assert task.cancelled()
