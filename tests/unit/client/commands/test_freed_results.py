"""Tests that a call's result is freed as soon as its caller drops it, without a garbage collection."""

import asyncio
import gc
import weakref

import pytest

from tests.support.processes import until


class Result:
    """Stands for what a task returns, because bytes allow no weak reference."""


@pytest.fixture
def _no_garbage_collection():
    gc.disable()
    yield
    gc.enable()


@pytest.mark.parametrize(
    "call",
    [
        lambda sandbox: sandbox.exec(["true"]),
        lambda sandbox: sandbox.exec(["true"], timeout=60, resumable=True),
        lambda sandbox: sandbox.files.write("data", b"1"),
        lambda sandbox: sandbox.files.read_bytes("/bin/sh"),
        lambda sandbox: sandbox.refresh(),
    ],
    ids=["exec", "resumable", "write", "read", "refresh"],
)
@pytest.mark.usefixtures("_no_garbage_collection", "store")
async def test_finished_call_does_not_keep_the_result_of_its_task(sandbox, call):
    async def work():
        await call(sandbox)
        return Result()

    await call(sandbox)  # The first call starts what lasts as long as the client.

    result = weakref.ref(await asyncio.create_task(work()))

    await asyncio.wait_for(until(lambda: result() is None), 2)
