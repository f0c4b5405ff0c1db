"""Tests that the operator's log names a missing permission, whichever request needs it."""

import logging
from unittest.mock import AsyncMock

import pytest

from sandberth.control.api import Api
from sandberth.control.telemetry.metrics import Metrics
from sandberth.kube.api.errors import ApiError

POD = {"metadata": {"namespace": "team"}}
REQUESTS = {
    "read": lambda api: api.get("/path"),
    "write": lambda api: api.create_pod(POD),
    "dry run": lambda api: api.dry_run_pod(POD),
}
FINALIZERS = "cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set finalizers on"


async def log_of_refusal(caplog, send, message):
    client = AsyncMock()
    client.get.side_effect = client.request.side_effect = ApiError(403, "Forbidden", message)
    with caplog.at_level(logging.INFO), pytest.raises(ApiError):
        await send(Api(client, Metrics()))
    return caplog.text


@pytest.mark.parametrize("kind", REQUESTS)
@pytest.mark.parametrize("lack", ['cannot create resource "pods/binding"', FINALIZERS])
async def test_log_names_the_permission_that_a_request_lacks(caplog, kind, lack):
    log = await log_of_refusal(caplog, REQUESTS[kind], f'pods "secret-name" is forbidden: {lack}')

    assert lack in log
    assert "secret-name" not in log


async def test_refusal_by_a_quota_is_no_missing_permission(caplog):
    assert await log_of_refusal(caplog, REQUESTS["write"], "exceeded quota: agents") == ""
