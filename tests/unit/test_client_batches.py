"""Batches stop when they are cancelled."""

import asyncio

from sandberth.client.batches import run_all
from sandberth.client.tasks import cancel


async def test_an_error_in_a_jobs_cleanup_does_not_hide_the_cancellation():
    started = asyncio.Queue()

    async def job(item):
        started.put_nowait(item)
        try:
            await asyncio.sleep(0 if item else 60)
        finally:
            raise OSError

    batch = asyncio.create_task(run_all(job, range(5), limit=1, progress=False, return_exceptions=True))
    await started.get()
    await cancel(batch)

    assert batch.cancelled()
    assert started.empty()
