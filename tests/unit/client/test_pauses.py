"""Tests that a client that is stopped, as in a debugger, loses no answer that arrives meanwhile."""

import asyncio
import sys
import time
from pathlib import Path

import pytest

from sandberth import ExecTimeout, SandboxNotPlaced
from tests.support.processes import until
from tests.support.virtualtime import in_virtual_time, pause
from tests.unit.client.local_node import LocalNode, local_sandbox
from tests.unit.client.virtual_plane import VirtualPlane, now

FIELDS = {"image": "i", "cpu": 1, "memory": "1Gi"}
GATED = ["sh", "-c", "echo $$ >pid.new; mv pid.new pid; until [ -e go ]; do sleep 0.02; done; echo right"]
needs_linux = pytest.mark.skipif(sys.platform != "linux", reason="the wrapper reads /proc")


async def wait_for_start(folder):
    """Return the folder in /proc of the command GATED."""
    await until((folder / "pid").exists)
    return Path("/proc", (folder / "pid").read_text().strip())


def let_end_unnoticed(folder, process):
    (folder / "go").touch()
    while process.exists():
        time.sleep(0.02)


@needs_linux
@pytest.mark.parametrize("resumable", [True, False])
async def test_commands_that_end_or_queue_during_a_pause_return_their_results(tmp_path, resumable):
    async with local_sandbox(LocalNode(["sh"], tmp_path), commands_at_once=1) as sandbox:
        running = asyncio.create_task(sandbox.exec(GATED, resumable=resumable))
        process = await wait_for_start(tmp_path)
        queued = asyncio.create_task(sandbox.exec(["echo", "next"]))
        await asyncio.sleep(0.1)

        let_end_unnoticed(tmp_path, process)
        pause()

        assert [result.stdout for result in await asyncio.gather(running, queued)] == ["right\n", "next\n"]


@needs_linux
async def test_command_that_overruns_its_timeout_during_a_pause_is_killed(tmp_path):
    async with local_sandbox(LocalNode(["sh"], tmp_path)) as sandbox, sandbox.process(GATED, timeout=400) as process:
        waiting = asyncio.create_task(process.wait())
        await wait_for_start(tmp_path)

        pause()

        with pytest.raises(ExecTimeout) as raised:
            await waiting
    assert raised.value.killed


CALLS = {
    "create": lambda client, _: client.create(**FIELDS),
    "refresh": lambda _, sandbox: sandbox.refresh(),
    "wait": lambda _, sandbox: sandbox.wait(),
    "exec": lambda _, sandbox: sandbox.exec(["true"]),
    "delete": lambda _, sandbox: sandbox.delete(),
    "map": lambda client, _: client.map(lambda sandbox, _: sandbox.exec(["true"]), [1], "i"),
}


@pytest.mark.parametrize("call", CALLS)
@in_virtual_time
async def test_call_succeeds_although_the_client_pauses_during_each_request(monkeypatch, call):
    plane = VirtualPlane(monkeypatch)

    async def stop_client():
        pause(200)
        await asyncio.sleep(0.01)

    async with plane.client() as client:
        sandbox = await client.create(**FIELDS)
        plane.faults = {verb: [stop_client] * 3 for verb in plane.seconds}

        await CALLS[call](client, sandbox)


@in_virtual_time
async def test_timeout_expires_although_the_loop_is_blocked_again_and_again(monkeypatch):
    plane = VirtualPlane(monkeypatch)
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS)
        plane.sandboxes[sandbox.name]["status"] = {"phase": "Pending"}
        waiting = asyncio.create_task(sandbox.wait(timeout=30))
        began = now()

        while not waiting.done():
            pause(5)
            await asyncio.sleep(0)

    assert isinstance(waiting.exception(), SandboxNotPlaced)
    assert now() - began < 300
