"""Sandboxes share the replica's time. A step takes as long as the test says, on the meters' own clock."""

import asyncio
from types import SimpleNamespace

import pytest

from sandberth.gateway import metering
from sandberth.gateway.callers import Callers
from sandberth.kube.gatewayfeed import Entry


class Replica:
    def __init__(self):
        self.callers = Callers()
        self.seconds = 0.0
        self.preempted_seconds = 0.0
        self.order = []

    async def run(self, address, seconds=0.0, steps=1):
        for _ in range(steps):
            async with self.callers.at(address).meter:
                self.seconds += seconds
                self.order.append(address)

    async def shut_gate(self):
        await self.run("other", 0.006, steps=2)


@pytest.fixture
async def replica(monkeypatch):
    replica = Replica()
    await replica.callers.apply({"a": Entry("uid-a", frozenset())}, is_whole=True)
    clocks = SimpleNamespace(
        thread_time=lambda: replica.seconds, perf_counter=lambda: replica.seconds + replica.preempted_seconds
    )
    monkeypatch.setattr(metering, "time", clocks)
    return replica


async def test_neighbour_runs_ahead_of_sandboxes_whose_steps_are_slow(replica):
    await replica.shut_gate()
    for address in "ab":
        await replica.run(address, 0.01)
    replica.order.clear()

    await asyncio.gather(*map(replica.run, [*"aaabbb", "neighbour"]))

    assert replica.order == ["neighbour", *"aaabbb"]


async def test_upload_with_cheap_steps_gets_many_of_them_in_each_turn(replica):
    await replica.run("upload", 0.01)

    await asyncio.gather(replica.run("hostile", 0.006, steps=6), replica.run("upload", steps=100))

    assert replica.order[-1] == "hostile"


async def test_many_steps_end_a_turn_even_if_each_takes_no_time(replica):
    await replica.shut_gate()
    replica.order.clear()

    await asyncio.gather(replica.run("hostile", steps=500), replica.run("neighbour"))

    assert replica.order.index("neighbour") < 100


async def test_sandbox_that_overruns_its_turn_on_a_quiet_replica_does_not_wait(replica):
    await replica.run("a", 0.01)

    await asyncio.gather(replica.run("a"), replica.run("neighbour"))

    assert replica.order == ["a", "a", "neighbour"]


@pytest.mark.parametrize(("seconds", "first"), [(0.004, "a"), (0.02, "neighbour")])
async def test_new_second_brings_a_new_turn_but_forgives_no_overrun(replica, seconds, first):
    await replica.run("a", seconds)
    replica.callers.start_second()
    await replica.shut_gate()
    replica.order.clear()

    await asyncio.gather(replica.run("a", 0.004, steps=2), replica.run("neighbour"))

    assert replica.order.count("a") == 2
    assert replica.order[:2] == [first, "a"]


async def test_wait_for_the_cpu_ends_a_turn_but_does_not_keep_the_gate_shut(replica):
    async with replica.callers.at("a").meter:
        replica.preempted_seconds += 3600
    await replica.shut_gate()
    replica.order.clear()

    await asyncio.gather(replica.run("a"), replica.run("neighbour"))
    await asyncio.wait_for(replica.shut_gate(), 60)

    assert replica.order[:2] == ["neighbour", "a"]
