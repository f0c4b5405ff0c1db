"""Tests the round-robin queue, which alternates between tenants and serves each tenant's oldest key first."""

from collections import Counter
from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from sandberth.control.queue.roundrobin import RoundRobinQueue


def always_ready(tenant: str) -> bool:
    return True


def drain(queue: RoundRobinQueue[str]) -> list[str]:
    return [queue.pop(queue.next_tenant(always_ready)) for _ in range(len(queue))]


def test_round_robin_queue_serves_a_new_tenant_before_the_backlog_of_another_tenant() -> None:
    queue: RoundRobinQueue[str] = RoundRobinQueue()
    for number in range(5000):
        queue.push(f"a{number}", "a")
    queue.push("b0", "b")
    queue.push("c0", "c")

    assert drain(queue)[:4] == ["a0", "b0", "c0", "a1"]


def test_tenant_that_is_not_ready_is_passed_over_and_keeps_its_turn() -> None:
    queue: RoundRobinQueue[str] = RoundRobinQueue()
    for key in ("a0", "b0", "b1"):
        queue.push(key, key[0])

    chosen = queue.next_tenant(lambda tenant: tenant != "a")

    assert queue.pop(chosen) == "b0"
    assert drain(queue) == ["a0", "b1"]
    assert queue.next_tenant(always_ready) is None


@given(st.lists(st.sampled_from("abc"), max_size=60))
def test_round_robin_queue_returns_each_key_once_in_fifo_order_per_tenant(tenants: list[str]) -> None:
    queue: RoundRobinQueue[str] = RoundRobinQueue()
    keys = [f"{tenant}{number}" for number, tenant in enumerate(tenants)]
    for key in keys:
        queue.push(key, key[0])

    taken = drain(queue)

    assert sorted(taken) == sorted(keys)
    for tenant in "abc":
        assert [key for key in taken if key[0] == tenant] == [key for key in keys if key[0] == tenant]


@given(st.lists(st.sampled_from("abc"), min_size=1, max_size=60))
def test_round_robin_queue_serves_every_waiting_tenant_in_each_round(tenants: list[str]) -> None:
    queue: RoundRobinQueue[str] = RoundRobinQueue()
    for number, tenant in enumerate(tenants):
        queue.push(f"{tenant}{number}", tenant)
    counts = Counter(tenants)
    taken = drain(queue)

    for tenant, count in counts.items():
        turns = [number for number, key in enumerate(taken) if key[0] == tenant]
        gaps = [after - before for before, after in pairwise(turns)]
        assert len(turns) == count
        assert turns[0] < len(counts)
        assert all(gap <= len(counts) for gap in gaps)
