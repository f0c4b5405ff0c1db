"""Tests the order in which Sandboxes that wait for capacity are retried."""

import asyncio
from types import SimpleNamespace

import pytest

from sandberth.control.sandboxes.reconcile.work import Ticket
from sandberth.control.sandboxes.waiting import pacing
from sandberth.control.sandboxes.waiting.nodequeue import NodeQueue
from sandberth.control.sandboxes.waiting.order import Position


def ticket(uid, namespace="team"):
    """Return a ticket whose age follows from its UID."""
    return Ticket(0.0, 0, uid, namespace)


def rules(priority_of=lambda _: 0, labels_of=lambda _: ()):
    def position(ticket, key, turn):
        return Position(False, -priority_of(key), True, turn, ticket)

    return SimpleNamespace(
        position=position, position_inputs=tuple, labels_of=labels_of, namespaces_with_head=lambda *_: ()
    )


@pytest.fixture
def retried() -> list[str]:
    return []


@pytest.fixture
def waiting(retried: list[str]) -> NodeQueue:
    return NodeQueue(retried.append, rules())


def test_operator_retries_only_the_first_of_several_waiting_sandboxes_with_equal_requirements(
    waiting: NodeQueue, retried: list[str]
) -> None:
    for uid, group in (("a", "small"), ("b", "small"), ("c", "large")):
        waiting.add(ticket(uid), group)

    waiting.run_round()

    assert retried == ["a", "c"]


def test_next_waiting_sandbox_with_the_same_requirements_is_retried_when_the_first_is_placed(
    waiting: NodeQueue, retried: list[str]
) -> None:
    for uid, group in (("a", "small"), ("b", "small"), ("c", "large")):
        waiting.add(ticket(uid), group)

    waiting.remove_placed(ticket("a"))

    assert set(retried) == {"b"}
    assert "a" not in waiting
    assert len(waiting) == 2


def test_placing_a_waiting_sandbox_triggers_a_retry_of_the_oldest_one_with_the_same_requirements(
    waiting: NodeQueue, retried: list[str]
) -> None:
    for uid in "abc":
        waiting.add(ticket(uid), "small")

    waiting.remove_placed(ticket("b"))

    assert retried == ["a"]


def test_waiting_sandbox_keeps_its_position_if_it_is_added_to_its_queue_again(
    waiting: NodeQueue, retried: list[str]
) -> None:
    waiting.add(ticket("a"), "small")
    waiting.add(ticket("b"), "small")

    waiting.add(ticket("a"), "small")
    waiting.run_round()

    assert retried == ["a"]


def test_waiting_sandbox_whose_requirements_change_queues_behind_older_ones_in_its_new_queue(
    waiting: NodeQueue, retried: list[str]
) -> None:
    waiting.add(ticket("a"), "large")
    waiting.add(ticket("b"), "small")

    waiting.add(ticket("b"), "large")
    waiting.run_round()

    assert retried == ["a"]
    assert len(waiting) == 2


def test_second_sandbox_in_a_waiting_queue_is_retried_when_the_first_is_removed(
    waiting: NodeQueue, retried: list[str]
) -> None:
    waiting.add(ticket("a"), "small")
    waiting.add(ticket("b"), "small")
    waiting.run_round()

    waiting.remove("a")  # Sandbox "a" is deleted after it was queued for a placement retry, but before the retry runs.

    assert retried == ["a", "b"]


def test_no_sandbox_is_retried_when_one_leaves_from_the_back_of_a_waiting_queue(
    waiting: NodeQueue, retried: list[str]
) -> None:
    waiting.add(ticket("a"), "small")
    waiting.add(ticket("b"), "small")

    waiting.remove("b")
    waiting.remove("never seen")

    assert retried == []


def test_removing_all_waiting_sandboxes_leaves_no_empty_queues_behind(waiting: NodeQueue) -> None:
    for number in range(100):
        waiting.add(ticket(str(number)), number % 7)
    for number in range(100):
        waiting.remove(str(number))

    assert len(waiting) == 0
    assert not waiting.backlog.groups
    assert not waiting.backlog._turns
    assert not waiting.backlog._sorted


async def test_next_retry_of_waiting_sandboxes_is_delayed_after_a_batch_of_thousands_of_retries() -> None:
    retried: asyncio.Queue[str] = asyncio.Queue()
    waiting = NodeQueue(retried.put_nowait, rules())
    for number in range(6_000):
        waiting.add(ticket(str(number)), number)

    waiting.schedule_round()
    for _ in range(6_000):
        await retried.get()
    waiting.schedule_round()
    # Placement retries are limited to an average of 100 per second, so after a batch of 6,000 the next batch waits a
    # minute.
    await asyncio.sleep(0.2)

    assert retried.empty()


async def test_waiting_sandbox_is_retried_only_once_after_many_simultaneous_capacity_changes() -> None:
    retried: asyncio.Queue[str] = asyncio.Queue()
    waiting = NodeQueue(retried.put_nowait, rules())
    waiting.add(ticket("a"), "small")

    for _ in range(100):
        waiting.schedule_round()
    at_once = retried.qsize()
    first = await retried.get()
    waiting.schedule_round()
    second = await retried.get()

    assert (at_once, first, second, retried.qsize()) == (0, "a", "a", 0)


def test_waiting_sandboxes_are_retried_in_order_of_priority_and_then_of_age(retried):
    waiting = NodeQueue(retried.append, rules(priority_of=len))
    for uid, group in (("first", "a"), ("second", "b"), ("urgent", "cc")):
        waiting.add(ticket(uid), group)

    waiting.run_round()

    assert retried == ["urgent", "first", "second"]


@pytest.mark.parametrize("cause", ["the first Sandbox leaves", "time passes"])
async def test_sandbox_blocked_by_room_reserved_for_another_is_retried_on_a_timer_or_when_the_other_stops_waiting(
    cause, monkeypatch
):
    monkeypatch.setattr(pacing, "_RECHECK_SECONDS", 0.0 if cause == "time passes" else 3600.0)
    retried = asyncio.Queue()
    waiting = NodeQueue(retried.put_nowait, rules())
    waiting.add(ticket("a-blocked"), "small")
    waiting.add(ticket("big"), "large")

    waiting.recheck_later()
    if cause == "the first Sandbox leaves":
        waiting.remove("big")

    assert await asyncio.wait_for(retried.get(), 20) == "a-blocked"


async def test_node_is_offered_only_to_the_groups_that_could_select_it():
    queue = NodeQueue(lambda _: None, rules(labels_of=lambda group: group))
    for number, group in enumerate([(), (("pool", "a"),), (("pool", "b"),), (("pool", "c"),)]):
        queue.add(Ticket(number, 0, str(number), "team"), group)

    last = queue.backlog.position(ticket("new", "other"), ())
    assert [head.ticket.uid for head in queue.backlog.heads_for([("pool", "a")], last)] == ["0", "1"]
    queue.remove("1")
    assert [head.ticket.uid for head in queue.backlog.heads_for([("pool", "a")], last)] == ["0"]
