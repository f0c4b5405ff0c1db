"""Deletes objects after their lifetime or at the end of the run."""

import asyncio
from collections.abc import Iterable
from random import Random

from sandberth.lab.burst.milestones import Milestones
from sandberth.lab.burst.sending import Sender
from sandberth.lab.sim.distributions import MICROSECONDS, Distribution


class Deleter:
    """Deletes the objects of one benchmark run. Nothing is deleted unless a task is running `work`."""

    def __init__(self, sender: Sender, lifetime: Distribution, rng: Random) -> None:
        self._sender = sender
        self._lifetime = lifetime
        self._rng = rng
        self._due: asyncio.Queue[Milestones] = asyncio.Queue()
        self._scheduled: set[str] = set()

    def delete_after_lifetime(self, record: Milestones) -> None:
        """Schedule the deletion for the end of the object's lifetime, if it has one."""
        if self._lifetime.is_zero or record.name in self._scheduled:
            return
        self._scheduled.add(record.name)
        seconds = self._lifetime.draw(self._rng) / MICROSECONDS
        asyncio.get_running_loop().call_later(seconds, self._due.put_nowait, record)

    def delete_now(self, records: Iterable[Milestones]) -> None:
        """Queue every submitted object for immediate deletion, even if its lifetime has not ended."""
        for record in records:
            if record.submitted is not None and record.deleted is None:
                self._due.put_nowait(record)

    async def done(self) -> None:
        """Wait for the responses to all deletes requested so far."""
        await self._due.join()

    async def work(self) -> None:
        """Delete queued objects one at a time until cancelled."""
        while True:
            record = await self._due.get()
            try:
                if record.deleted is None:
                    await self._sender.delete(record)
            finally:
                self._due.task_done()
