"""Tests the line that each reconcile logs at debug level."""

import logging

from sandberth.control.telemetry.logfilter import RepeatFilter
from tests.unit.fake_api import Harness

CONTROLLER = "sandberth.control.sandboxes.controller"


async def lines_of_a_short_life(caplog, level):
    caplog.set_level(level, CONTROLLER)
    harness = Harness()
    uid = harness.apply(command=["echo", "secret"], env=[{"name": "TOKEN", "value": "secret"}])
    reconcile = harness.reconciler.reconcile
    await reconcile(uid)
    for phase in ("Running", "Succeeded"):
        harness.set_pod_status(phase=phase)
        await reconcile(uid)
    await reconcile(uid)
    harness.delete()
    await reconcile(uid)
    return [record for record in caplog.records if record.name == CONTROLLER]


async def test_each_reconcile_logs_the_sandbox_its_stage_and_the_step(caplog):
    lines = await lines_of_a_short_life(caplog, logging.DEBUG)

    assert [line.getMessage() for line in lines] == [
        "Sandbox team/box: stage UNPLACED, step PLACE.",
        "Sandbox team/box: stage LIVE, step FOLLOW.",
        "Sandbox team/box: stage ENDED, step RECORD_END.",
        "Sandbox team/box: stage ENDED, step CLEAN_UP.",
        "Sandbox uid-box: deleted, step CLEAN_UP.",
    ]
    limit = RepeatFilter()
    assert all(limit.filter(line) for line in lines * 100)


async def test_reconciles_log_nothing_at_the_default_level(caplog):
    assert await lines_of_a_short_life(caplog, logging.INFO) == []
