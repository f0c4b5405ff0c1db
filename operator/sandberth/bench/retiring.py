"""Deletes objects after their lifetime or at the end of the run, with bounded concurrency."""

import asyncio
from collections.abc import Iterable
from random import Random
from types import TracebackType
from typing import Self

from sandberth.bench.milestones import Milestones
from sandberth.bench.sending import Sender
from sandberth.sim.distributions import MICROSECONDS, Distribution


class Retiring:
    """Deletes a run's objects within the context."""

    def __init__(self, sender: Sender, lifetime: Distribution, rng: Random, concurrency: int) -> None:
        self._sender = sender
        self._lifetime = lifetime
        self._rng = rng
        self._concurrency = concurrency
        self._due: asyncio.Queue[Milestones] = asyncio.Queue()
        self._asked: set[str] = set()
        self._workers: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Self:
        self._workers = [asyncio.create_task(self._delete_due()) for _ in range(self._concurrency)]
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for worker in self._workers:
            worker.cancel()
        await asyncio.gather(*self._workers, return_exceptions=True)

    def let_live(self, record: Milestones) -> None:
        """Schedule the deletion for the end of the object's lifetime, if it has one."""
        if self._lifetime.is_zero or record.name in self._asked:
            return
        self._asked.add(record.name)
        seconds = self._lifetime.draw(self._rng) / MICROSECONDS
        asyncio.get_running_loop().call_later(seconds, self._due.put_nowait, record)

    def end(self, records: Iterable[Milestones]) -> None:
        """Delete all objects that may exist now, including those scheduled for later."""
        for record in records:
            if record.submitted is not None and record.deleted is None:
                self._due.put_nowait(record)

    async def done(self) -> None:
        """Wait for the responses to all deletes requested so far."""
        await self._due.join()

    async def _delete_due(self) -> None:
        while True:
            record = await self._due.get()
            try:
                if record.deleted is None:
                    await self._sender.delete(record)
            finally:
                self._due.task_done()
