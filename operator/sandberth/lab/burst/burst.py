"""Creates objects, follows them until they run, and deletes them. The demo and all benchmarks do this with a `Burst`.

    async with open_burst(client, "team", SANDBOXES, manifest) as burst:
        await burst.create_all([burst.add(f"box-{number}") for number in range(100)])
        await burst.require(burst.is_settled, 60, "all Sandboxes run")
        await burst.delete_all()

The times come from watches, so waiting puts no load on the API server. Each object's times and its node end up in its
`Milestones`, from which `nodeload.py` computes the spread over the nodes.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Self

from sandberth.kube.api.client import Client
from sandberth.lab.burst.milestones import Milestones
from sandberth.lab.burst.readiness import Readiness
from sandberth.lab.burst.recorder import Recorder
from sandberth.lab.burst.resources import PODS, SANDBOXES, ApiResource, Body
from sandberth.lab.burst.sending import Sender
from sandberth.lab.burst.tasks import for_each, in_background
from sandberth.lab.burst.watching import Watches
from sandberth.lab.cluster.errors import ClusterError

GONE_SECONDS = 120.0
_POLL_SECONDS = 0.1


class Burst:
    """Objects of one resource in the namespace of `watches`, which serve one burst at a time.

    `manifest` builds an object from its name. With `has_pool`, the namespace also holds warm Pods. An object that
    cannot be created raises ClusterError, unless `keep_going` is set.
    """

    def __init__(
        self,
        watches: Watches,
        resource: ApiResource,
        manifest: Callable[[str], Body],
        *,
        readiness: Readiness | None = None,
        has_pool: bool = False,
        keep_going: bool = False,
        deletes_at_once: int = 16,
    ) -> None:
        self.began = time.monotonic()
        self.watches = watches
        self.recorder = Recorder(
            self.now, readiness, is_pod=resource == PODS, named_in_status=has_pool and resource != SANDBOXES
        )
        self.sender = Sender(watches.client, resource, watches.namespace, manifest, self.recorder)
        self._has_pool = has_pool
        self._keep_going = keep_going
        self._deletes_at_once = deletes_at_once
        self._to_delete: asyncio.Queue[Milestones] = asyncio.Queue()
        self._changed = asyncio.Event()
        self.recorder.listeners.append(lambda _record: self._changed.set())

    @asynccontextmanager
    async def active(self) -> AsyncIterator[Self]:
        """Record watch events and send deletes during the `async with` block."""
        if self._has_pool:
            for pod in self.watches.pods.store:
                self.recorder.pod_seen(pod)
        self.watches.recorder = self.recorder
        try:
            async with in_background(self._tick(), *(self._send_deletes() for _ in range(self._deletes_at_once))):
                yield self
        finally:
            self.watches.recorder = None

    @property
    def records(self) -> list[Milestones]:
        return list(self.recorder.records.values())

    def now(self) -> float:
        """Return the seconds since the burst began."""
        return time.monotonic() - self.began

    def add(self, name: str, due: float = 0.0) -> Milestones:
        """Plan an object for `due` seconds after the burst began."""
        return self.recorder.expect(name, due)

    async def create(self, record: Milestones) -> Milestones:
        """Create a planned object once it is due."""
        if (delay := record.due - self.now()) > 0:
            await asyncio.sleep(delay)
        await self.sender.create(record)
        if record.error and not self._keep_going:
            raise ClusterError(record.error)
        return record

    async def create_all(self, records: Sequence[Milestones], at_once: int = 50) -> None:
        """Create the objects in order, each when it is due, or later if `at_once` creates are unanswered."""
        await for_each(records, self.create, at_once)

    def is_settled(self) -> bool:
        """Return whether every object has run or could not be created."""
        return self.recorder.settled >= len(self.recorder.records)

    async def until(self, predicate: Callable[[], bool], seconds: float) -> bool:
        """Return whether the predicate became true in time. It is checked at each milestone, and at intervals."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not predicate():
                    self._changed.clear()
                    await self._changed.wait()
        return predicate()

    async def require(self, predicate: Callable[[], bool], seconds: float, what: str) -> None:
        """Wait until the predicate holds. Raises ClusterError, which says `what` was awaited."""
        if not await self.until(predicate, seconds):
            raise ClusterError(f"timed out after {seconds:g} s waiting until {what}")

    def delete_after(self, record: Milestones, seconds: float) -> None:
        asyncio.get_running_loop().call_later(seconds, self._to_delete.put_nowait, record)

    async def delete_all(self, seconds: float = GONE_SECONDS) -> int:
        """Delete the objects and wait until they are gone. Return how many objects and Pods remain after `seconds`."""
        for record in self.records:
            if record.submitted is not None:
                self._to_delete.put_nowait(record)
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._to_delete.join()
                while self._left():  # noqa: ASYNC110 - Counting after every event would slow a large burst down.
                    await asyncio.sleep(_POLL_SECONDS)
        return self._left()

    def _left(self) -> int:
        if not self._has_pool:
            return self.watches.left
        unclaimed = len(self.watches.pods.store) - sum(len(record.live_pods) for record in self.records)
        return self.watches.left - unclaimed

    async def _send_deletes(self) -> None:
        while True:
            record = await self._to_delete.get()
            try:
                if record.deleted is None:
                    await self.sender.delete(record)
            finally:
                self._to_delete.task_done()

    async def _tick(self) -> None:
        while True:
            await asyncio.sleep(_POLL_SECONDS)
            self._changed.set()


@asynccontextmanager
async def open_burst(
    client: Client,
    namespace: str,
    resource: ApiResource,
    manifest: Callable[[str], Body],
    readiness: Readiness | None = None,
) -> AsyncIterator[Burst]:
    """Yield an active burst with watches of its own. Without a `readiness` rule, only Pods are watched."""
    async with (
        Watches(client, namespace, [resource] if readiness else []) as watches,
        Burst(watches, resource, manifest, readiness=readiness).active() as burst,
    ):
        yield burst
