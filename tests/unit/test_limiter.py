"""How many requests may be under way: fewer when the server is busy, one more a round when it answers well."""

import asyncio
from contextlib import suppress

import pytest

from sandberth.control.queue.limiter import Limiter


class Clock:
    now = 100.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


async def inside(limiter: Limiter, entered: list[int], number: int, leave: asyncio.Event) -> None:
    async with limiter:
        entered.append(number)
        await leave.wait()


async def test_no_more_than_the_limit_are_inside_and_they_enter_in_their_order() -> None:
    limiter, entered, leave = Limiter(2), list[int](), asyncio.Event()
    tasks = [asyncio.create_task(inside(limiter, entered, number, leave)) for number in range(5)]
    await asyncio.sleep(0.1)
    assert entered == [0, 1]
    assert limiter.asked_for == 5

    leave.set()
    await asyncio.gather(*tasks)

    assert entered == [0, 1, 2, 3, 4]
    assert limiter.in_flight == 0


async def test_one_that_gives_up_waiting_leaves_its_turn_to_the_next() -> None:
    limiter, entered, leave = Limiter(1), list[int](), asyncio.Event()
    first, second, third = (asyncio.create_task(inside(limiter, entered, number, leave)) for number in range(3))
    await asyncio.sleep(0)
    leave.set()
    await first  # its end has given the second its turn
    second.cancel()
    with suppress(asyncio.CancelledError):
        await second
    await asyncio.wait_for(third, 30)

    assert entered[0] == 0
    assert entered[-1] == 2
    assert limiter.in_flight == 0


def test_a_busy_server_gets_half_as_many_once_for_all_that_were_sent_together(clock: Clock) -> None:
    limiter = Limiter(64, clock=clock)

    for _ in range(64):
        limiter.answered(0.1, busy=True)
    assert limiter.limit == 32
    clock.now += 1
    limiter.answered(0.1, busy=True)

    assert limiter.limit == 16


def test_slow_answers_lower_the_limit_gently_and_never_below_the_least(clock: Clock) -> None:
    limiter = Limiter(64, least=2, clock=clock)

    limiter.answered(1.5)
    assert limiter.limit == pytest.approx(51.2)
    for _ in range(100):
        clock.now += 1
        limiter.answered(5.0)

    assert limiter.limit == 2


async def test_quick_answers_raise_it_again_by_one_a_round_up_to_the_most(clock: Clock) -> None:
    limiter = Limiter(8, clock=clock)
    limiter.answered(0.1, busy=True)
    assert limiter.limit == 4

    for _ in range(4):
        limiter.answered(0.01)
    assert 4.8 < limiter.limit <= 5
    for _ in range(1000):
        limiter.answered(0.01)

    assert limiter.limit == 8


async def test_a_raised_limit_lets_those_who_wait_in(clock: Clock) -> None:
    limiter, entered, leave = Limiter(2, least=1, clock=clock), list[int](), asyncio.Event()
    limiter.answered(0.1, busy=True)
    tasks = [asyncio.create_task(inside(limiter, entered, number, leave)) for number in range(2)]
    await asyncio.sleep(0.1)
    assert entered == [0]

    limiter.answered(0.01)
    await asyncio.sleep(0.1)

    assert entered == [0, 1]
    leave.set()
    await asyncio.gather(*tasks)
