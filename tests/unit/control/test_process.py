"""Tests what the operator logs when it exits after a failure."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from sandberth.control.process import _run_until_stopped
from sandberth.core.errors import SandberthError
from sandberth.kube.api.restores import WentBack

RESTORE = WentBack("from version 20 to 5 of pods")
OTHER = SandberthError("something else")


async def fail_with(error):
    operator = AsyncMock()
    operator.run.side_effect = error
    assert await _run_until_stopped(operator, asyncio.Event()) == 1


@pytest.mark.parametrize("errors", [[RESTORE], [OTHER, ExceptionGroup("watches", [RESTORE, RESTORE])]])
async def test_last_log_line_after_a_restore_says_to_delete_the_warm_pods(caplog, errors):
    await fail_with(ExceptionGroup("tasks", errors))

    assert RESTORE.evidence in caplog.text
    assert caplog.messages[-1].endswith("kubectl delete pods -A -l sandberth.dev/warm")


@pytest.mark.parametrize("errors", [[OTHER], [OTHER, OTHER]])
async def test_other_failures_do_not_mention_warm_pods(caplog, errors):
    await fail_with(ExceptionGroup("tasks", errors))

    assert "warm Pod" not in caplog.text
