"""Tests which exit `sandberth run` takes for that of its program."""

from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest

from sandberth.cli.sandboxes.shell import following, streams
from sandberth.client import AsyncProcess, Exit, SandberthError, SandboxFailed
from tests.support.ended_pods import an_ended_pod, wait_for_exit_of

MODES = pytest.mark.parametrize(("stdin", "tty"), [(False, False), (True, False), (False, True), (True, True)])


@pytest.fixture(autouse=True)
def no_input(monkeypatch):
    monkeypatch.setattr(streams, "sending_input", lambda *_, **__: nullcontext())


def a_sandbox_that_ends(code, reason, *, has_gap=False):
    async def log_bytes(on_gap=None, **_):
        if has_gap:
            on_gap()
        yield b""

    process = MagicMock(AsyncProcess, is_over=False)
    wait_exit = partial(wait_for_exit_of, an_ended_pod(code, reason))
    return SimpleNamespace(attach=lambda **_: nullcontext(process), log_bytes=log_bytes, wait_exit=wait_exit)


@MODES
async def test_run_command_fails_with_a_lost_pod_if_its_node_crashed(stdin, tty):
    with pytest.raises(SandboxFailed, match="its Pod was lost"):
        await following.follow_program(a_sandbox_that_ends(255, "Unknown"), stdin=stdin, tty=tty)


@MODES
async def test_run_command_returns_255_if_the_program_exits_with_it(stdin, tty):
    ended = await following.follow_program(a_sandbox_that_ends(255, "Error"), stdin=stdin, tty=tty)

    assert ended.code == 255


async def test_run_command_fails_after_a_successful_program_if_its_log_had_a_gap():
    sandbox = a_sandbox_that_ends(0, "Completed", has_gap=True)
    sandbox.wait_exit = AsyncMock(return_value=Exit(0, "Completed", ""))

    with pytest.raises(SandberthError, match=r"exited with code 0.*gap"):
        await following.follow_program(sandbox, stdin=False, tty=False)
