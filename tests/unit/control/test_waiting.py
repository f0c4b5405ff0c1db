"""Tests the order in which Sandboxes that wait for capacity are retried."""

import asyncio

import pytest

from sandberth.control.queue.unschedulable import Waiting


@pytest.fixture
def tried() -> list[str]:
    return []


@pytest.fixture
def waiting(tried: list[str]) -> Waiting:
    return Waiting(tried.append)


def test_wake_retries_only_the_first_waiting_sandbox_of_each_group(waiting: Waiting, tried: list[str]) -> None:
    for uid, group in (("a", "small"), ("b", "small"), ("c", "large")):
        waiting.add(uid, group)

    waiting.wake()

    assert tried == ["a", "c"]


def test_placing_a_waiting_sandbox_retries_the_next_of_its_group(waiting: Waiting, tried: list[str]) -> None:
    for uid, group in (("a", "small"), ("b", "small"), ("c", "large")):
        waiting.add(uid, group)

    waiting.remove_placed("a")

    assert set(tried) == {"b"}
    assert "a" not in waiting
    assert len(waiting) == 2


def test_placing_a_later_sandbox_retries_the_first_of_its_group(waiting: Waiting, tried: list[str]) -> None:
    for uid in "abc":
        waiting.add(uid, "small")

    waiting.remove_placed("b")

    assert tried == ["a"]


def test_adding_a_waiting_sandbox_again_keeps_its_position(waiting: Waiting, tried: list[str]) -> None:
    waiting.add("a", "small")
    waiting.add("b", "small")

    waiting.add("a", "small")
    waiting.wake()

    assert tried == ["a"]


def test_sandbox_with_changed_requirements_moves_to_the_back_of_its_new_group(
    waiting: Waiting, tried: list[str]
) -> None:
    waiting.add("a", "large")
    waiting.add("b", "small")

    waiting.add("b", "large")
    waiting.wake()

    assert tried == ["a"]
    assert len(waiting) == 2


def test_removing_the_first_waiting_sandbox_retries_the_next(waiting: Waiting, tried: list[str]) -> None:
    waiting.add("a", "small")
    waiting.add("b", "small")
    waiting.wake()

    waiting.remove("a")  # The Sandbox is deleted before its retry.

    assert tried == ["a", "b"]


def test_removing_a_later_waiting_sandbox_retries_none(waiting: Waiting, tried: list[str]) -> None:
    waiting.add("a", "small")
    waiting.add("b", "small")

    waiting.remove("b")
    waiting.remove("never seen")

    assert tried == []


def test_removing_all_waiting_sandboxes_leaves_no_groups(waiting: Waiting) -> None:
    for number in range(100):
        waiting.add(str(number), number % 7)
    for number in range(100):
        waiting.remove(str(number))

    assert len(waiting) == 0
    assert not waiting._groups


async def test_delay_between_wakes_grows_with_the_number_of_groups() -> None:
    tried: asyncio.Queue[str] = asyncio.Queue()
    waiting = Waiting(tried.put_nowait)
    for number in range(6_000):
        waiting.add(str(number), number)

    waiting.wake_soon()
    for _ in range(6_000):
        await tried.get()
    waiting.wake_soon()
    await asyncio.sleep(0.2)  # The next wake is a minute away.

    assert tried.empty()


async def test_many_simultaneous_changes_retry_waiting_sandboxes_once() -> None:
    tried: asyncio.Queue[str] = asyncio.Queue()
    waiting = Waiting(tried.put_nowait)
    waiting.add("a", "small")

    for _ in range(100):
        waiting.wake_soon()
    at_once = tried.qsize()
    first = await tried.get()
    waiting.wake_soon()
    second = await tried.get()

    assert (at_once, first, second, tried.qsize()) == (0, "a", "a", 0)
