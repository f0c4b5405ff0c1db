"""Runs commands that kill or stop the wrapper's processes. None may look like an outage, or outlast its deadline."""

import asyncio
import shutil
import sys
import time
from unittest.mock import AsyncMock

import pytest

from sandberth import ExecInterrupted, WrapperKilled
from sandberth.client.commands import containers, patience, resuming, wrapped
from sandberth.kube.api import websocket
from tests.support.processes import until
from tests.unit.client.local_node import local_sandbox

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="the wrapper reads /proc"), pytest.mark.slow]
in_dash_only = pytest.mark.parametrize("node", [["dash"]], ids=["dash"], indirect=True)
SIGNAL_HELPERS = "for p in $(cat /proc/$PPID/task/$PPID/children); do [ $p = $$ ] || kill -{} $p; done"
BRIEF = "sleep 0.2; touch started; sleep 0.4"
TIMEOUT_SECONDS = 2
RECONNECT_SECONDS = 4


@pytest.fixture
async def impatient_sandbox(node, monkeypatch):
    monkeypatch.setattr(patience, "_MIN_SECONDS_AFTER_TIMEOUT", 0)
    monkeypatch.setattr(patience, "_LAST_KILL_SECONDS", 2.5)
    monkeypatch.setattr(websocket, "PING_SECONDS", 0.3)
    async with local_sandbox(node, relayed=True, reconnect_timeout=RECONNECT_SECONDS) as sandbox:
        yield sandbox


@pytest.mark.parametrize("resumable", [True, False])
@pytest.mark.parametrize(
    "script",
    ["kill -9 0", "kill -9 $PPID", SIGNAL_HELPERS.format(9), SIGNAL_HELPERS.format(9) + "; sleep 60 >&- 2>&- &"],
    ids=["group", "parent", "helpers", "helpers and a leftover"],
)
@in_dash_only
async def test_command_that_kills_its_wrapper_has_an_exit_code_or_its_own_error(sandbox, script, resumable):
    (outcome,) = await asyncio.gather(sandbox.exec(["sh", "-c", script], resumable=resumable), return_exceptions=True)

    assert isinstance(outcome, WrapperKilled) or outcome.exit_code == 0


@in_dash_only
async def test_command_that_kills_the_relays_with_its_start_report_is_not_said_not_to_have_started(
    sandbox, tmp_path, prefer_utilities
):
    relay = tmp_path / "cat"  # The first two take the start report with them.
    relay.write_text(f"#!/bin/sh\nmkdir 1 || mkdir 2 || exec {shutil.which('cat')}\nexec dd count=1 of=/dev/null\n")
    relay.chmod(0o755)
    prefer_utilities(tmp_path)

    with pytest.raises(WrapperKilled):
        await sandbox.exec(["sh", "-c", "sleep 0.3; sleep 60 >&- 2>&- &"], resumable=False)


@in_dash_only
async def test_wrapper_that_dies_with_its_node_is_not_blamed_on_the_command(node, impatient_sandbox, monkeypatch):
    monkeypatch.setattr(containers, "_STATUS_SECONDS", 0)
    await impatient_sandbox.exec(["true"])
    node.refused_execs = 1000

    with pytest.raises(ExecInterrupted) as raised:
        await impatient_sandbox.exec(["sh", "-c", "kill -9 0"], timeout=TIMEOUT_SECONDS)

    assert type(raised.value) is ExecInterrupted


@in_dash_only
async def test_command_that_stops_the_helpers_and_exits_raises_by_its_deadline(impatient_sandbox):
    began_at = time.monotonic()

    with pytest.raises(WrapperKilled, match="no result long after its timeout"):
        await impatient_sandbox.exec(
            ["sh", "-c", "sleep 0.2;" + SIGNAL_HELPERS.format("STOP")], timeout=TIMEOUT_SECONDS
        )

    assert time.monotonic() - began_at < TIMEOUT_SECONDS + RECONNECT_SECONDS + 0.5


@in_dash_only
async def test_ended_command_raises_by_its_deadline_if_every_follower_is_killed(
    node, impatient_sandbox, tmp_path, monkeypatch
):
    def end_followers(data):
        is_follower = b"\nsb_follow " in data
        if is_follower:
            node.processes[-1].stdin.close()
        return not is_follower

    monkeypatch.setattr(resuming, "_MIN_STABLE_SECONDS", 0)  # Each follower then counts as progress.
    node.before_input = end_followers
    running = asyncio.create_task(impatient_sandbox.exec(["sh", "-c", BRIEF], timeout=TIMEOUT_SECONDS))
    await until((tmp_path / "started").exists)

    node.relay.disconnect()

    with pytest.raises(ExecInterrupted, match="no result long after its timeout"):
        await running


@in_dash_only
@pytest.mark.parametrize("fault", ["cut", "silence"])
async def test_silent_outage_is_neither_a_timeout_nor_blamed_on_the_command(node, impatient_sandbox, tmp_path, fault):
    began_at = time.monotonic()
    call = impatient_sandbox.exec(["sh", "-c", BRIEF], timeout=TIMEOUT_SECONDS)
    running = asyncio.create_task(call)
    await until((tmp_path / "started").exists)

    getattr(node.relay, fault)()

    with pytest.raises(ExecInterrupted) as raised:
        await running
    assert type(raised.value) is ExecInterrupted
    assert time.monotonic() - began_at < TIMEOUT_SECONDS + RECONNECT_SECONDS + 0.5


@in_dash_only
async def test_stream_that_falls_silent_behind_the_api_server_costs_no_result(node, tmp_path, monkeypatch):
    monkeypatch.setattr(wrapped, "_LATE_RESULT_SECONDS", 0.2)
    monkeypatch.setattr(websocket, "PING_SECONDS", 0.3)
    script = "echo early; sleep 0.2; touch started; until [ -e silent ]; do sleep 0.02; done; echo late; exit 3"
    async with local_sandbox(node, reconnect_timeout=15) as sandbox:
        running = asyncio.create_task(sandbox.exec(["sh", "-c", script], timeout=TIMEOUT_SECONDS))
        await until((tmp_path / "started").exists)

        for stream in node.streams:
            stream.send_bytes = AsyncMock()  # The API server still answers pings.
        (tmp_path / "silent").touch()

        result = await running
    assert (result.exit_code, result.stdout) == (3, "early\nlate\n")


@in_dash_only
@pytest.mark.parametrize("do_followers_fail", [False, True])
async def test_command_that_stops_the_helpers_is_still_blamed_after_a_follower(
    node, impatient_sandbox, monkeypatch, do_followers_fail
):
    def fail_followers(data):
        is_failing = do_followers_fail and b"\nsb_follow " in data
        if is_failing:
            node.processes[-1].stdin.write(b"exit 1\n")
        return not is_failing

    monkeypatch.setattr(wrapped, "_LATE_RESULT_SECONDS", 0.1)
    node.before_input = fail_followers
    script = "sleep 0.2;" + SIGNAL_HELPERS.format("STOP")

    with pytest.raises(WrapperKilled):
        await impatient_sandbox.exec(["sh", "-c", script], timeout=1)


@in_dash_only
async def test_deadline_does_not_cost_a_late_reader_its_result(impatient_sandbox):
    async with impatient_sandbox.process(["sh", "-c", "seq 10000; kill $$"], timeout=TIMEOUT_SECONDS) as process:
        await asyncio.sleep(TIMEOUT_SECONDS + RECONNECT_SECONDS)

        assert await process.wait() == 143
