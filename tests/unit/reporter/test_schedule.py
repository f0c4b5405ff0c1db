"""Tests when reports are due: immediately at the start, once per interval, and on demand."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from sandberth.reporter.schedule import Schedule, slot_of
from sandberth.reporter.settings import ReportPhase
from tests.support.virtualtime import in_virtual_time

DEADLINE_SECONDS = 60.0
# LONG_SECONDS is a report interval longer than any test, so the test must trigger every report after the first.
LONG_SECONDS = 1000.0


class Ticks:
    """Records the slots and the time of each tick. Times count from the creation of this object."""

    def __init__(self, on_tick: Callable[[int], Coroutine[Any, Any, None]] | None = None) -> None:
        self.slots: list[frozenset[int] | None] = []
        self.times: list[float] = []
        self._began = asyncio.get_running_loop().time()
        self._on_tick = on_tick
        self._called = asyncio.Event()

    async def __call__(self, slots: frozenset[int] | None) -> None:
        self.slots.append(slots)
        self.times.append(asyncio.get_running_loop().time() - self._began)
        self._called.set()
        if self._on_tick is not None:
            await self._on_tick(len(self.slots))

    async def until(self, count: int) -> None:
        async with asyncio.timeout(DEADLINE_SECONDS):
            while len(self.slots) < count:
                self._called.clear()
                await self._called.wait()


async def while_running(schedule: Schedule, ticks: Ticks, act: Coroutine[Any, Any, None]) -> None:
    task = asyncio.create_task(schedule.run(ticks))
    try:
        await act
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


async def test_report_schedule_reports_all_nodes_immediately_when_it_starts() -> None:
    ticks = Ticks()

    await while_running(Schedule(LONG_SECONDS), ticks, ticks.until(1))

    assert ticks.slots == [None]


async def test_reports_are_one_interval_apart_by_default() -> None:
    ticks = Ticks()

    await while_running(Schedule(0.05), ticks, ticks.until(4))

    assert ticks.slots[1:4] == [frozenset({0})] * 3
    assert ticks.times[3] >= 3 * 0.05 - 0.01


async def test_request_for_an_immediate_report_covers_all_nodes() -> None:
    schedule = Schedule(LONG_SECONDS)
    ticks = Ticks()

    async def act() -> None:
        await ticks.until(1)
        schedule.trigger()
        await ticks.until(2)

    await while_running(schedule, ticks, act())

    assert ticks.slots == [None, None]


async def test_requesting_an_immediate_node_report_while_one_is_being_written_causes_a_second_report() -> None:
    async def trigger_in_the_first(number: int) -> None:
        if number == 1:
            schedule.trigger()

    schedule = Schedule(LONG_SECONDS)
    ticks = Ticks(trigger_in_the_first)

    await while_running(schedule, ticks, ticks.until(2))

    assert ticks.slots == [None, None]


async def test_waking_the_reporter_between_two_scheduled_reports_does_not_make_the_next_one_due_early() -> None:
    schedule = Schedule(LONG_SECONDS)
    ticks = Ticks()

    async def act() -> None:
        await ticks.until(1)
        schedule.wake()
        await ticks.until(2)

    await while_running(schedule, ticks, act())

    assert ticks.slots == [None, frozenset()]


async def test_reporter_skips_the_reports_that_become_due_while_a_slow_report_is_being_written() -> None:
    async def be_slow_once(number: int) -> None:
        if number == 2:
            # The second report starts at 0.1 s and is still running when the next three reports are due.
            await asyncio.sleep(0.35)

    ticks = Ticks(be_slow_once)

    await while_running(Schedule(0.1), ticks, ticks.until(4))

    # The reports due at 0.2, 0.3 and 0.4 s are skipped, so the third report starts at 0.5 s.
    assert ticks.times[2] >= 0.49
    assert ticks.times[3] >= 0.59


async def test_staggered_report_schedule_goes_through_its_time_slots_in_order() -> None:
    schedule = Schedule(10.0, ReportPhase.STAGGERED)
    ticks = Ticks()

    await while_running(schedule, ticks, ticks.until(4))

    assert schedule.slots == 100
    handled = [slot for slots in ticks.slots[1:] if slots is not None for slot in sorted(slots)]
    assert handled == list(range(1, len(handled) + 1))


async def test_reporter_that_takes_nodes_in_turns_catches_up_on_the_turns_that_it_missed_during_a_slow_report() -> None:
    async def be_slow_once(number: int) -> None:
        if number == 2:
            await asyncio.sleep(0.35)

    schedule = Schedule(10.0, ReportPhase.STAGGERED)
    ticks = Ticks(be_slow_once)

    await while_running(schedule, ticks, ticks.until(3))

    assert ticks.slots[1] is not None
    assert ticks.slots[2] is not None
    assert len(ticks.slots[2]) >= 3
    assert not ticks.slots[1] & ticks.slots[2]


def test_nodes_are_spread_over_the_report_interval_in_fixed_time_slots() -> None:
    slots = [slot_of(f"node-{number}", 100) for number in range(1000)]

    assert slot_of("node-1", 100) == 79
    assert len(set(slots)) > 90


def test_reports_are_spread_over_the_interval_only_if_staggering_is_on_and_never_if_the_interval_is_100_ms() -> None:
    assert Schedule(20).slots == 1
    assert Schedule(20, ReportPhase.STAGGERED).slots == 100
    assert Schedule(0.1, ReportPhase.STAGGERED).slots == 1


@in_virtual_time
async def test_new_nodes_delay_the_round_of_the_others_by_at_most_one_report():
    schedule = Schedule(20, clock=asyncio.get_running_loop().time)

    async def report_while_another_node_appears(_):
        schedule.wake()
        await asyncio.sleep(0.3)

    ticks = Ticks(report_while_another_node_appears)
    await while_running(schedule, ticks, asyncio.sleep(50))

    rounds = [round(time) for time, slots in zip(ticks.times, ticks.slots, strict=True) if slots]
    assert rounds == [20, 40]
