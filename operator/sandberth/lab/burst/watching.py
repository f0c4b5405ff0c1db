"""Watches the Pods and benchmarked objects of a namespace, and passes the events to the current burst's recorder."""

import asyncio
from collections.abc import Iterable
from contextlib import AsyncExitStack
from typing import Any, Self

from sandberth.kube.api.client import Client
from sandberth.kube.api.informer import Informer
from sandberth.kube.api.store import Store
from sandberth.lab.burst.decoding import decode_object, decode_pod
from sandberth.lab.burst.recorder import Recorder, SeenObject, SeenPod
from sandberth.lab.burst.resources import PODS, ApiResource
from sandberth.lab.burst.tasks import in_background
from sandberth.lab.cluster.errors import ClusterError

_SYNC_SECONDS = 30.0


class Watches:
    """The informers of one namespace, as an async context manager. Events are passed to `recorder` if it is set.

    An informer lists again when its watch breaks. Changes found by that list are recorded with the time of the list.
    """

    def __init__(self, client: Client, namespace: str, resources: Iterable[ApiResource]) -> None:
        self.client = client
        self.namespace = namespace
        self.recorder: Recorder | None = None
        self.pods: Informer[SeenPod] = Informer(client, PODS.path(namespace), Store(), decode_pod)
        self.pods.store.subscribe(self._pod_changed)
        self.objects: list[Informer[SeenObject]] = []
        for resource in dict.fromkeys(each for each in resources if each != PODS):
            informer: Informer[SeenObject] = Informer(client, resource.path(namespace), Store(), decode_object)
            informer.store.subscribe(self._object_changed)
            self.objects.append(informer)
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(in_background(*(informer.run() for informer in self._informers)))
            try:
                async with asyncio.timeout(_SYNC_SECONDS):
                    await asyncio.gather(*(informer.synced() for informer in self._informers))
            except TimeoutError as error:
                problem = f"Pods and objects of namespace {self.namespace} cannot be watched"
                raise ClusterError(f"{problem}; are list and watch allowed?") from error
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    @property
    def relists(self) -> int:
        """The number of times that an informer had to list again after its first list."""
        return sum(informer.lists - 1 for informer in self._informers)

    @property
    def left(self) -> int:
        """The number of benchmarked objects and Pods that still exist in the namespace."""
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
