"""Tests that a command does not depend on the leader, the first process of its exec."""

import asyncio
import sys

import pytest

from tests.support.processes import is_alive, until
from tests.unit.client.local_node import local_sandbox

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the wrapper reads /proc")


async def test_command_has_its_result_if_the_leader_is_killed_with_the_connection(node, store, tmp_path):
    script = "echo before; touch waiting; until [ -e go ]; do sleep 0.02; done; echo after; exit 7"
    async with local_sandbox(node, relayed=True) as sandbox:
        running = asyncio.create_task(sandbox.exec(["sh", "-c", script]))
        await until((tmp_path / "waiting").exists)

        node.processes[0].kill()  # As containerd 2 does when it loses the kubelet.
        node.relay.disconnect()
        (tmp_path / "go").touch()

        done = await running

    assert (done.stdout, done.stderr, done.exit_code) == ("before\nafter\n", "", 7)


@pytest.mark.parametrize("signal", ["HUP", "INT", "QUIT", "TERM", "USR1", "USR2"])
async def test_leader_outlives_a_signal_to_its_process_group(node, sandbox, signal):
    done = await sandbox.exec(["sh", "-c", f"trap '' {signal}; kill -s {signal} 0; sleep 0.05; echo sent"])

    assert (done.stdout, done.stderr, done.exit_code) == ("sent\n", "", 0)
    assert node.processes[0].returncode is None


async def test_shell_whose_leader_was_killed_gets_no_further_command(node, sandbox):
    await sandbox.exec(["true"])
    node.processes[0].kill()
    await until(lambda: not is_alive(node.processes[0].pid))

    await sandbox.exec(["true"], check=True)

    assert len(node.processes) == 2
