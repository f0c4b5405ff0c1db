"""Tests that a burst makes a client slower, but fails none of its calls."""

import asyncio
import os
import subprocess
import sys
from contextlib import suppress

import pytest

from sandberth import SandboxNotFound, Unreachable
from tests.support.virtualtime import in_virtual_time
from tests.unit.client.sandbox_server import sandbox_server
from tests.unit.client.virtual_plane import VirtualPlane, now, refusal

FIELDS = {"image": "i", "cpu": 1, "memory": "1Gi"}


def create_many(client, count):
    return asyncio.gather(*(client.create(**FIELDS) for _ in range(count)))


@pytest.mark.parametrize("forbidden", [set(), {"get pod"}], ids=["may read Pods", "may not read Pods"])
@in_virtual_time
async def test_commands_of_a_large_batch_on_a_slow_server_succeed_with_few_connections(monkeypatch, forbidden):
    plane = VirtualPlane(monkeypatch, seconds=2)
    plane.forbidden = forbidden
    monkeypatch.setattr(os, "sysconf", {"SC_OPEN_MAX": 64}.get)

    async with plane.client() as client:
        sandboxes = await create_many(client, 300)
        results = await asyncio.gather(*(sandbox.exec(["true"]) for sandbox in sandboxes))

    assert {result.exit_code for result in results} == {0}
    assert plane.most_sockets < 100


@pytest.mark.parametrize("burst", ["creates", "deletes"])
@in_virtual_time
async def test_command_does_not_wait_for_a_burst_of_writes(monkeypatch, burst):
    plane = VirtualPlane(monkeypatch, seconds=1)
    async with plane.client() as client:
        sandbox, *others = await create_many(client, 300)
        writes = create_many(client, 300) if burst == "creates" else asyncio.gather(*(each.delete() for each in others))
        await asyncio.sleep(0.5)
        began = now()

        await sandbox.exec(["true"])

        assert now() - began < 8  # The burst takes 19 s.
        await writes


async def throttle():
    raise refusal(429, "TooManyRequests")


async def hang():
    await asyncio.sleep(3600)


@pytest.mark.parametrize("fault", [throttle, hang])
@in_virtual_time
async def test_retry_does_not_time_out_behind_the_rest_of_a_burst(monkeypatch, fault):
    plane = VirtualPlane(monkeypatch, seconds=2)
    plane.faults["create"] = [fault]

    async with plane.client() as client:
        await create_many(client, 400)

    assert len(plane.sandboxes) == 400


@in_virtual_time
async def test_hanging_creates_do_not_use_up_their_timeouts_in_turn_although_reads_are_answered(monkeypatch):
    plane = VirtualPlane(monkeypatch)
    plane.seconds["create"] = 3600
    began = now()

    async def keep_reading(client):
        while True:
            with suppress(SandboxNotFound):
                await client.get("other")

    async with plane.client() as client:
        reading = asyncio.create_task(keep_reading(client))
        creates = (client.create(name=f"s{number}", **FIELDS) for number in range(160))
        errors = await asyncio.gather(*creates, return_exceptions=True)
        reading.cancel()

    assert {type(error) for error in errors} == {Unreachable}
    assert now() - began < 120  # Ten rounds of 30 s would take 300.


@in_virtual_time
async def test_delete_does_not_overtake_the_queued_create_of_its_sandbox(monkeypatch):
    plane = VirtualPlane(monkeypatch)
    async with plane.client() as client:
        creates = [asyncio.create_task(client.create(name=f"s{number}", **FIELDS)) for number in range(100)]
        await asyncio.sleep(0.01)

        await asyncio.gather(client.delete("s80"), *creates)

    assert "s80" not in plane.sandboxes


@pytest.mark.parametrize("call", ["delete", "stop"])
@in_virtual_time
async def test_end_of_a_sandbox_does_not_wait_for_a_burst_of_creates(monkeypatch, call):
    plane = VirtualPlane(monkeypatch, seconds=1)
    async with plane.client() as client:
        sandbox = await client.create(keep_alive=True, **FIELDS)
        plane.faults["create"] = [throttle] * 100
        creates = create_many(client, 1000)
        await asyncio.sleep(0.5)
        began = now()

        await getattr(sandbox, call)()

        assert now() - began < 15  # The burst takes over a minute.
        await creates


@in_virtual_time
async def test_cancelled_burst_leaves_no_sandbox_behind(monkeypatch):
    plane = VirtualPlane(monkeypatch, seconds=1)
    async with plane.client() as client:
        batch = asyncio.create_task(client.map(lambda *_: asyncio.sleep(600), range(200), "i", limit=200))
        await asyncio.sleep(8)
        assert 0 < len(plane.sandboxes) < 200

        batch.cancel()
        await asyncio.wait([batch])

    assert (plane.sandboxes, plane.expired) == ({}, [])


AGENTS = """
import asyncio, os, resource, sys
from sandberth import AsyncClient
from sandberth.kube.api.kubeconfig import ClusterAccess

resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 1024))

async def main():
    all_are_open = asyncio.Barrier(1000)

    async def agent(sandbox, _item):
        for _ in range(2):
            await all_are_open.wait()
            await sandbox.exec(["true"], check=True)
            open(os.devnull).close()

    async with AsyncClient(access=ClusterAccess(sys.argv[1]), namespace="default") as client:
        print(len(await client.map(agent, range(1000), "i", limit=1000)))

asyncio.run(main())
"""


@pytest.mark.slow
def test_thousand_agents_run_commands_over_real_sockets_with_1024_descriptors():
    with sandbox_server() as server:
        command = [sys.executable, "-c", AGENTS, server.access.server]
        program = subprocess.run(command, capture_output=True, text=True, timeout=200, check=False)

    assert (program.returncode, program.stdout) == (0, "1000\n"), program.stderr[-3000:]
    assert server.sandboxes == {}
