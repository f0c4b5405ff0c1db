"""Tests what `sandberth run` prints while it waits for a Sandbox, and when it gives up."""

import asyncio
import logging
from types import SimpleNamespace

import pytest

from sandberth.cli.sandboxes.shell import waiting
from sandberth.client import SandboxNotReady
from sandberth.client.milestones import Snapshot
from tests.support.client_objects import a_sandbox
from tests.support.virtualtime import in_virtual_time

THROTTLED = ("ImagePullFailed", "ErrImagePull: pull QPS exceeded")
BACK_OFF = ("ImagePullFailed", 'ImagePullBackOff: Back-off pulling image "python:3"')
NOT_FOUND = ("ImagePullFailed", "ErrImagePull: not found")
STARTING = ("Starting", "")


@pytest.mark.parametrize(("ready", "said"), [(False, ["waiting: no status from the operator yet"]), (True, [])])
async def test_run_command_says_that_it_is_waiting_for_the_operator_only_if_the_sandbox_has_no_status(
    caplog, monkeypatch, ready, said
):
    monkeypatch.setattr(waiting, "_SILENT_SECONDS", 0)
    caplog.set_level(logging.INFO, waiting.LOG.name)
    status = Snapshot(a_sandbox(ready=ready)).status

    async def wait(*_, **__):
        await asyncio.sleep(0.2)
        # If the test process stalls, the first sleep can end before wait_for_start() has checked the status.
        # The second sleep starts after that stall, and so leaves time for the check.
        await asyncio.sleep(0.2)

    await waiting.wait_for_start(SimpleNamespace(status=status, wait=wait), 60)

    assert caplog.messages == said


def a_sandbox_that_runs_after(obstacles):
    """Return a Sandbox whose condition Ready has each of these reasons and messages for a second."""

    async def wait(*_, **__):
        for reason, message in obstacles:
            body = a_sandbox(ready=True)
            body["status"]["conditions"][-1] |= {"status": "False", "reason": reason, "message": message}
            sandbox.status = Snapshot(body).status
            await asyncio.sleep(1)

    sandbox = SimpleNamespace(namespace="team", name="box", wait=wait)
    return sandbox


@pytest.mark.parametrize("obstacles", [[THROTTLED], [THROTTLED, BACK_OFF], [THROTTLED, STARTING, BACK_OFF]])
@in_virtual_time
async def test_run_command_outwaits_a_throttled_pull_and_its_back_off(obstacles):
    assert await waiting.wait_for_start(a_sandbox_that_runs_after(obstacles), 60) is None


@pytest.mark.parametrize("obstacles", [[NOT_FOUND], [BACK_OFF], [THROTTLED, BACK_OFF, NOT_FOUND]])
@in_virtual_time
async def test_run_command_gives_up_on_a_pull_that_fails_for_another_cause(obstacles):
    with pytest.raises(SandboxNotReady, match="cannot pull its image") as raised:
        await waiting.wait_for_start(a_sandbox_that_runs_after(obstacles), 60)

    assert (raised.value.reason, raised.value.message) == obstacles[-1]
