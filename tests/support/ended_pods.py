"""Builds Pods whose program has ended, as the client reads them."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

from sandberth.client.exitwaiting import wait_for_exit
from sandberth.client.milestones import Snapshot
from tests.support.client_objects import a_sandbox


def an_ended_pod(code, reason, phase="Failed"):
    spec = {"restartPolicy": "Never", "containers": [{"name": "main"}]}
    statuses = [{"name": "main", "state": {"terminated": {"exitCode": code, "reason": reason}}}]
    return {"metadata": {}, "spec": spec, "status": {"phase": phase, "containerStatuses": statuses}}


async def wait_for_exit_of(pod):
    """Call `wait_exit` for a failed Sandbox with this Pod."""
    sandbox = Snapshot(a_sandbox(phase="Failed"))
    locator = SimpleNamespace(
        last_read=lambda: sandbox, read_sandbox=AsyncMock(return_value=sandbox), read_pod=AsyncMock(return_value=pod)
    )

    async def watch():
        yield sandbox

    return await wait_for_exit(locator, watch, "main")
