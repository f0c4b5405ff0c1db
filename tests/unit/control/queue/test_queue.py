"""Tests how the work queue merges keys, runs timers and isolates failures."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

import pytest

from sandberth.control.queue import workqueue as queues
from sandberth.control.queue.limiter import Limiter
from sandberth.control.queue.workqueue import WorkQueue


class Gate:
    """A queue handler that blocks each item until the test releases it."""

    def __init__(self) -> None:
        self.started: asyncio.Queue[str] = asyncio.Queue()
        self.open = asyncio.Semaphore(0)
        self.done: list[str] = []
        self.running: Counter[str] = Counter()
        self.max_runs_of_one_key = 0

    async def __call__(self, key: str) -> None:
        self.running[key] += 1
        self.max_runs_of_one_key = max(self.max_runs_of_one_key, *self.running.values())
        self.started.put_nowait(key)
        await self.open.acquire()
        self.running[key] -= 1
        self.done.append(key)


@asynccontextmanager
async def running(work: Callable[[str], Awaitable[None]], workers: int = 4) -> AsyncIterator[WorkQueue[str]]:
    queue: WorkQueue[str] = WorkQueue(work)
    task = asyncio.create_task(queue.run({"": Limiter(workers)}))
    try:
        yield queue
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


async def until_idle(queue: WorkQueue[str]) -> None:
    async with asyncio.timeout(10):
        while not is_idle(queue):  # noqa: ASYNC110 - No event signals that the queue is idle.
            await asyncio.sleep(0)


def is_idle(queue) -> bool:
    return not len(queue) and not queue._running


async def test_work_queue_handler_that_never_awaits_does_not_starve_the_event_loop() -> None:
    done: list[str] = []

    async def work(key: str) -> None:
        done.append(key)

    queue: WorkQueue[str] = WorkQueue(work)
    for number in range(1_000):
        queue.add(str(number))
    task = asyncio.create_task(queue.run({"": Limiter(4)}))
    for _ in range(10):
        await asyncio.sleep(0)

    assert 0 < len(done) < 100
    task.cancel()


async def test_work_queue_processes_a_key_once_even_if_it_is_added_many_times() -> None:
    gate = Gate()
    queue: WorkQueue[str] = WorkQueue(gate)

    for _ in range(10):
        queue.add("a")

    assert len(queue) == 1


async def test_work_queue_reprocesses_a_key_added_during_processing_but_never_concurrently() -> None:
    gate = Gate()
    async with running(gate) as queue:
        queue.add("a")
        await gate.started.get()

        for _ in range(5):
            queue.add("a")
        gate.open.release()
        await gate.started.get()
        gate.open.release()
        queue.add("b")
        while await gate.started.get() != "b":
            pass

        assert gate.done == ["a", "a"]
        assert gate.max_runs_of_one_key == 1


async def test_slow_key_in_the_work_queue_does_not_delay_other_keys() -> None:
    gate = Gate()
    async with running(gate, workers=2) as queue:
        queue.add("slow")
        await gate.started.get()

        queue.add("other")

        assert await asyncio.wait_for(gate.started.get(), 30) == "other"


async def test_work_queue_uses_the_earlier_of_two_timers_for_the_same_key() -> None:
    gate = Gate()
    async with running(gate) as queue:
        queue.add_after("a", 3600)
        queue.add_after("a", 0.01)
        queue.add_after("a", 7200)

        assert await asyncio.wait_for(gate.started.get(), 30) == "a"


async def test_adding_a_key_to_the_work_queue_cancels_its_timer() -> None:
    gate = Gate()
    async with running(gate) as queue:
        queue.add_after("a", 3600)
        queue.add("a")
        await gate.started.get()

        assert not queue._timers


async def test_work_queue_adds_a_key_immediately_if_its_delay_is_zero() -> None:
    gate = Gate()
    async with running(gate) as queue:
        queue.add_after("a", 0)
        queue.add_after("b", -5)

        assert {await gate.started.get(), await gate.started.get()} == {"a", "b"}


async def test_work_queue_retries_a_failed_key_and_keeps_processing_other_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queues, "_FIRST_BACKOFF_SECONDS", 0.001)
    seen: Counter[str] = Counter()
    finished: asyncio.Queue[str] = asyncio.Queue()

    async def work(key: str) -> None:
        seen[key] += 1
        if key == "bad" and seen[key] < 4:
            raise ValueError(key)
        finished.put_nowait(key)

    async with running(work, workers=1) as queue:
        queue.add("bad")
        queue.add("good")

        assert await asyncio.wait_for(finished.get(), 30) == "good"
        assert await asyncio.wait_for(finished.get(), 30) == "bad"
        await asyncio.sleep(0)
        assert queue.failures == 3
        assert not queue._consecutive_failures, "a success forgets the failures"


async def test_work_queue_is_idle_only_when_no_key_is_queued_or_being_processed() -> None:
    gate = Gate()
    async with running(gate) as queue:
        assert is_idle(queue)
        queue.add("a")
        assert not is_idle(queue)
        await gate.started.get()
        assert len(queue) == 0
        assert not is_idle(queue)


async def test_closed_work_queue_finishes_running_work_and_starts_no_more() -> None:
    gate = Gate()
    queue: WorkQueue[str] = WorkQueue(gate)
    task = asyncio.create_task(queue.run({"": Limiter(3)}))
    queue.add("running")
    await gate.started.get()

    queue.close()
    queue.add("later")
    gate.open.release()
    await asyncio.wait_for(task, 30)

    assert gate.done == ["running"]


async def test_one_tenants_backlog_in_the_work_queue_does_not_delay_other_tenants_or_other_kinds_of_work() -> None:
    gate = Gate()

    def lane_and_tenant(key: str) -> tuple[str, str]:
        lane, tenant, _ = key.split("/")
        return lane, tenant

    queue: WorkQueue[str] = WorkQueue(gate, lane_and_tenant)
    task = asyncio.create_task(queue.run({"create": Limiter(1), "delete": Limiter(1)}))
    for number in range(1000):
        queue.add(f"create/big/{number}")
    queue.add("create/small/0")
    queue.add("delete/big/0")

    started = {await gate.started.get(), await gate.started.get()}
    gate.open.release()
    gate.open.release()
    second = await gate.started.get()

    assert started == {"create/big/0", "delete/big/0"}
    assert second == "create/small/0"
    assert {lane: count for lane, (count, _) in queue.waits().items()} == {"create": 999, "delete": 0}
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


async def test_work_queue_with_a_concurrency_limit_of_two_processes_two_keys_at_once() -> None:
    gate = Gate()
    queue: WorkQueue[str] = WorkQueue(gate)
    task = asyncio.create_task(queue.run({"": Limiter(2)}))
    for number in range(8):
        queue.add(str(number))
    for _ in range(2):
        await gate.started.get()
    await asyncio.sleep(0.01)
    assert gate.started.empty()

    for _ in range(8):
        gate.open.release()
    await until_idle(queue)
    assert len(gate.done) == 8
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


@pytest.mark.slow
async def test_tenant_whose_work_hangs_in_every_slot_does_not_stop_another_tenant():
    gate = Gate()
    queue = WorkQueue(gate, lambda key: ("", key.partition("/")[0]))
    task = asyncio.create_task(queue.run({"": Limiter(2)}))
    for number in range(5):
        queue.add(f"hanging/{number}")
    for _ in range(2):
        await gate.started.get()

    queue.add("other/0")

    assert await asyncio.wait_for(gate.started.get(), 30) == "other/0"
    task.cancel()


def test_work_queue_accepts_a_second_timer_after_a_tiny_delay_under_uvloop():
    async def add_twice():
        queue = WorkQueue(Gate())
        queue.add_after("a", 0.0001)
        queue.add_after("a", 60)
        async with asyncio.timeout(30):
            while not len(queue):  # noqa: ASYNC110 - No event signals that a key is queued.
                await asyncio.sleep(0)

    pytest.importorskip("uvloop").run(add_twice())


async def test_work_queue_that_is_closed_before_it_starts_processes_nothing() -> None:
    gate = Gate()
    queue: WorkQueue[str] = WorkQueue(gate)
    queue.add("a")
    queue.close()

    await asyncio.wait_for(queue.run({"": Limiter(3), "other": Limiter(2)}), 30)

    assert gate.done == []


async def test_work_queue_moves_a_waiting_key_to_another_lane_if_it_is_added_again_for_that_lane() -> None:
    gate = Gate()
    lane_of = {"a": "slow", "b": "slow"}
    queue: WorkQueue[str] = WorkQueue(gate, lambda key: (lane_of[key], ""))
    queue.add("a")
    queue.add("b")
    lane_of["b"] = "quick"
    queue.add("b")
    task = asyncio.create_task(queue.run({"slow": Limiter(1), "quick": Limiter(1)}))
    started = {await gate.started.get(), await gate.started.get()}
    for _ in range(4):
        gate.open.release()
    await until_idle(queue)

    assert started == {"a", "b"}
    assert sorted(gate.done) == ["a", "b"], "once, not once in each lane"
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task
