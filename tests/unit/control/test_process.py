"""Tests what the operator does when it exits after a failure."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from sandberth.control.api import Api
from sandberth.control.leaderelection.leadership import Leadership
from sandberth.control.process import _run_until_stopped
from sandberth.control.telemetry.metrics import Metrics
from sandberth.core.errors import SandberthError
from sandberth.kube.api.client import Client
from sandberth.kube.api.restores import WentBack
from tests.support.scripted_server import scripted_server

RESTORE = WentBack("from version 20 to 5 of pods")
OTHER = SandberthError("something else")
WARM_POD = {"metadata": {"name": "warm", "namespace": "team", "uid": "uid-warm", "resourceVersion": "3"}}
COMMAND = "kubectl delete pods -A -l sandberth.dev/warm"


async def fail_with(errors, *, leads=True, delete_status=200):
    """Return the requests that the operator has sent."""
    leadership = Leadership(uses_election=not leads)
    async with scripted_server() as server, Client(server.access, before_write=leadership.check) as client:
        server.answer({"metadata": {}, "items": [WARM_POD]}).answer({}, status=delete_status)
        operator = AsyncMock(leadership=leadership)
        operator.state.api = Api(client, Metrics())
        operator.run.side_effect = ExceptionGroup("tasks", errors)
        operator.step_down.side_effect = leadership.end
        assert await _run_until_stopped(operator, asyncio.Event()) == 1
        return server.seen


@pytest.mark.parametrize("errors", [[RESTORE], [OTHER, ExceptionGroup("watches", [RESTORE, RESTORE])]])
async def test_leader_deletes_the_warm_pods_after_a_restore(caplog, errors):
    listing, delete = await fail_with(errors)

    assert listing.query["labelSelector"] == "sandberth.dev/warm"
    assert (delete.method, delete.path) == ("DELETE", "/api/v1/namespaces/team/pods/warm")
    assert RESTORE.evidence in caplog.text
    assert COMMAND not in caplog.text


@pytest.mark.parametrize("obstacle", [{"leads": False}, {"delete_status": 403}])
async def test_last_log_line_says_to_delete_the_warm_pods_if_the_replica_could_not(caplog, obstacle):
    await fail_with([RESTORE], **obstacle)

    assert caplog.messages[-1].endswith(COMMAND)


@pytest.mark.parametrize("errors", [[OTHER], [OTHER, OTHER]])
async def test_other_failures_leave_the_warm_pods_alone(caplog, errors):
    assert await fail_with(errors) == []
    assert "warm Pod" not in caplog.text
