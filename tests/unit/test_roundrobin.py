"""Turns: oldest first within a tenant, and every tenant has its turn."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandberth.control.queue.roundrobin import RoundRobinQueue


def drained(line: RoundRobinQueue[str]) -> list[str]:
    return [line.pop() for _ in range(len(line))]


def test_a_newcomer_waits_for_one_turn_of_each_other_tenant_and_not_for_their_thousands() -> None:
    line: RoundRobinQueue[str] = RoundRobinQueue()
    for number in range(5000):
        line.push(f"a{number}", "a")
    line.push("b0", "b")
    line.push("c0", "c")

    assert [line.pop() for _ in range(4)] == ["a0", "b0", "c0", "a1"]


def test_nobody_to_take_is_an_error() -> None:
    with pytest.raises(IndexError):
        RoundRobinQueue[str]().pop()


@given(st.lists(st.sampled_from("abc"), max_size=60))
def test_each_key_comes_once_and_the_oldest_of_its_tenant_first(tenants: list[str]) -> None:
    line: RoundRobinQueue[str] = RoundRobinQueue()
    keys = [f"{tenant}{number}" for number, tenant in enumerate(tenants)]
    for key in keys:
        line.push(key, key[0])

    taken = drained(line)

    assert sorted(taken) == sorted(keys)
    for tenant in "abc":
        assert [key for key in taken if key[0] == tenant] == [key for key in keys if key[0] == tenant]


@given(st.lists(st.sampled_from("abc"), min_size=1, max_size=60))
def test_no_tenant_is_passed_over_twice(tenants: list[str]) -> None:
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
