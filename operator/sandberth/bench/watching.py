"""The watches of a benchmark: one for each resource of a namespace, kept over all runs, feeding the run's recorder."""

import asyncio
from collections.abc import Iterable
from contextlib import AsyncExitStack
from types import TracebackType
from typing import Any, Self

from sandberth.bench.decoding import decode_object, decode_pod
from sandberth.bench.errors import BenchError
from sandberth.bench.recorder import Recorder, SeenObject, SeenPod
from sandberth.bench.target import PODS, Target
from sandberth.kube.api.client import Client
from sandberth.kube.api.informer import Informer
from sandberth.kube.api.store import Store

_SYNC_SECONDS = 30.0


class Watches:
    """Streams of one namespace; use it as an async context manager. Events go to `recorder`, if there is one.

    An informer lists again when its watch breaks; those events get the time of the list.
    """

    def __init__(self, client: Client, namespace: str, targets: Iterable[Target]) -> None:
        self.recorder: Recorder | None = None
        self.pods: Informer[SeenPod] = Informer(client, PODS.path(namespace), Store(), decode_pod)
        self.pods.store.subscribe(self._pod_changed)
        self.objects: list[Informer[SeenObject]] = []
        for resource in dict.fromkeys(target.resource for target in targets if not target.is_pod):
            informer: Informer[SeenObject] = Informer(client, resource.path(namespace), Store(), decode_object)
            informer.store.subscribe(self._object_changed)
            self.objects.append(informer)
        self._stack = AsyncExitStack()
        self._namespace = namespace

    async def __aenter__(self) -> Self:
        tasks = [asyncio.create_task(informer.run()) for informer in self._informers]
        self._stack.push_async_callback(_cancel, tasks)
        try:
            async with asyncio.timeout(_SYNC_SECONDS):
                await asyncio.gather(*(informer.synced() for informer in self._informers))
        except TimeoutError as error:
            await self._stack.aclose()
            message = f"Pods and objects of namespace {self._namespace} cannot be watched; are list and watch allowed?"
            raise BenchError(message) from error
        except BaseException:
            await self._stack.aclose()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._stack.aclose()

    @property
    def relists(self) -> int:
        """How often a watch had to list again."""
        return sum(informer.lists - 1 for informer in self._informers)

    @property
    def left(self) -> int:
        """How many objects and Pods there are."""
        return sum(len(informer.store) for informer in self._informers)

    @property
    def _informers(self) -> list[Informer[Any]]:
        return [self.pods, *self.objects]

    def _pod_changed(self, old: SeenPod | None, new: SeenPod | None) -> None:
        if self.recorder is None:
            return
        if new is not None:
            self.recorder.pod_seen(new)
        elif old is not None:
            self.recorder.pod_gone(old)

    def _object_changed(self, old: SeenObject | None, new: SeenObject | None) -> None:
        if self.recorder is None:
            return
        if new is not None:
            self.recorder.object_seen(new)
        elif old is not None:
            self.recorder.object_gone(old)


async def _cancel(tasks: list[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
