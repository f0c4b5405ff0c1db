"""One Sandbox cannot take the gateway's memory or time from the others."""

import asyncio
import socket

import pytest

from sandberth.gateway.budget import (
    ACCEPTED_BYTES,
    HTTP_BYTES,
    MIB,
    TLS_BYTES,
    WIDENING_BYTES,
    Budget,
    budget_for_accepting,
    budget_for_serving,
)
from sandberth.gateway.callers import MAX_BYTES_PER_SECOND, Callers, Refused
from sandberth.gateway.connection import Connection, Replica
from sandberth.gateway.rules import Reach
from sandberth.gateway.serving import MAX_CONNECTIONS
from sandberth.kube.gatewayfeed import MAX_REFUSED, Entry


async def callers_with(*addresses):
    callers = Callers()
    await callers.apply({each: Entry(f"uid-{each}", frozenset()) for each in addresses}, is_whole=True)
    return callers


async def settle():
    for _ in range(5):
        await asyncio.sleep(0)


def test_budgets_leave_room_for_the_program_within_one_gibibyte():
    assert budget_for_accepting().total_bytes + budget_for_serving().total_bytes <= (1024 - 150) * MIB


def test_heavy_callers_leave_memory_for_hundreds_of_quiet_ones():
    budget = budget_for_serving()
    for heavy in range(10):
        for _ in range(256):
            budget.reserve(heavy, HTTP_BYTES)

    assert not budget.reserve(0, TLS_BYTES)
    assert not budget.reserve("quiet", TLS_BYTES, is_optional=True)
    assert 500 < sum(budget.reserve(f"quiet-{number}", TLS_BYTES) for number in range(5000)) < 5000
    assert budget.used_bytes <= budget.total_bytes


def test_no_sandbox_runs_out_of_memory_on_its_own_and_so_earns_an_interruption():
    assert budget_for_serving().reserve("a", MAX_CONNECTIONS * (HTTP_BYTES + WIDENING_BYTES))
    assert budget_for_accepting().reserve("a", MAX_CONNECTIONS * ACCEPTED_BYTES)


@pytest.mark.parametrize("share_bytes", [MIB, 0])
async def test_connection_that_waits_for_memory_is_reported_whatever_its_share(share_bytes):
    callers = await callers_with("a")
    budget = Budget(total_bytes=MIB, basic_share_bytes=share_bytes)
    budget.used_bytes = MIB
    connection = Connection(Replica(callers, Reach(), None, budget), callers.at("a"), socket.socket(), 443)
    reserving = asyncio.create_task(connection.reserve(TLS_BYTES))
    for _ in range(4):
        await settle()
        callers.start_second()

    assert not reserving.done()
    assert callers.unreported_starved == {"uid-a"}
    assert callers.unreported_refusals == [("uid-a", "more connections at once than the gateway has memory for")]

    budget.used_bytes = 0
    await reserving
    assert budget.used_bytes == TLS_BYTES
    connection.close()
    assert budget.used_bytes == 0


async def test_caller_beyond_a_rate_waits_for_the_next_second_and_its_neighbour_does_not():
    callers = await callers_with("a", "b")
    await callers.pace_bytes(callers.at("a"), MAX_BYTES_PER_SECOND)
    for _ in range(100):
        await callers.pace_connection(callers.at("a"))

    def use(address):
        caller = callers.at(address)
        return [asyncio.create_task(each) for each in (callers.pace_bytes(caller, 1), callers.pace_connection(caller))]

    tasks = [*use("a"), *use("b")]
    await settle()
    assert [task.done() for task in tasks] == [False, False, True, True]

    callers.start_second()
    await settle()
    assert all(task.done() for task in tasks)


async def test_refusals_are_bounded_while_no_operator_takes_them():
    callers = await callers_with("a")
    for number in range(100):
        for address in ("a", f"unknown-{number}"):
            with pytest.raises(Refused):
                callers.admit(callers.at(address), f"name-{number}.test")
    callers.start_second()

    assert len(callers.unreported_refusals) == MAX_REFUSED
    assert list(callers._callers) == ["a"]
