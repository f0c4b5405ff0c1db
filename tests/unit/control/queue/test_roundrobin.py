"""Tests the round-robin queue, which alternates between tenants and serves each tenant's oldest key first."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from sandberth.control.queue.roundrobin import RoundRobinQueue


def drained(line: RoundRobinQueue[str]) -> list[str]:
    return [line.pop(line.next_tenant(bool)) for _ in range(len(line))]


def test_round_robin_queue_serves_a_new_tenant_before_the_backlog_of_another_tenant() -> None:
    line: RoundRobinQueue[str] = RoundRobinQueue()
    for number in range(5000):
        line.push(f"a{number}", "a")
    line.push("b0", "b")
    line.push("c0", "c")

    assert drained(line)[:4] == ["a0", "b0", "c0", "a1"]


def test_tenant_that_is_not_ready_is_passed_over_and_keeps_its_turn() -> None:
    line: RoundRobinQueue[str] = RoundRobinQueue()
    for key in ("a0", "b0", "b1"):
        line.push(key, key[0])

    assert line.pop(line.next_tenant("a".__ne__)) == "b0"
    assert drained(line) == ["a0", "b1"]
    assert line.next_tenant(bool) is None


@given(st.lists(st.sampled_from("abc"), max_size=60))
def test_round_robin_queue_returns_each_key_once_in_fifo_order_per_tenant(tenants: list[str]) -> None:
    line: RoundRobinQueue[str] = RoundRobinQueue()
    keys = [f"{tenant}{number}" for number, tenant in enumerate(tenants)]
    for key in keys:
        line.push(key, key[0])

    taken = drained(line)

    assert sorted(taken) == sorted(keys)
    for tenant in "abc":
        assert [key for key in taken if key[0] == tenant] == [key for key in keys if key[0] == tenant]


@given(st.lists(st.sampled_from("abc"), min_size=1, max_size=60))
def test_round_robin_queue_serves_every_waiting_tenant_in_each_round(tenants: list[str]) -> None:
    line: RoundRobinQueue[str] = RoundRobinQueue()
    for number, tenant in enumerate(tenants):
        line.push(f"{tenant}{number}", tenant)
    left = {tenant: tenants.count(tenant) for tenant in set(tenants)}
    taken = drained(line)

    for tenant, count in left.items():
        turns = [number for number, key in enumerate(taken) if key[0] == tenant]
        gaps = [after - before for before, after in pairwise(turns)]
        assert len(turns) == count
        assert turns[0] < len(left)
        assert all(gap <= len(left) for gap in gaps)
