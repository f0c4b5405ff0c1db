"""Runs the grader of the Python guide on local processes. Only a failure of the cluster may raise."""

import asyncio
import sys
from unittest.mock import Mock

import pytest

from sandberth import (
    Client,
    ExecInterrupted,
    ExecResult,
    ExecTimeout,
    SandboxEnded,
    SandboxFailed,
    Unreachable,
)
from tests.support.grader import RIGHT, grader_of_the_guide
from tests.support.processes import until
from tests.unit.client.local_node import LocalNode, local_sandbox

WAIT_FOR_GO = """
import os, time
open("started", "w").close()
while not os.path.exists("go"):
    time.sleep(0.02)
"""
PROGRAMS = {
    "right": (RIGHT, True),
    "too long for an argument": (f"# {'x' * 200_000}\n{RIGHT}", True),
    "wrong": ("print(41)", False),
    "empty": ("", False),
    "not text": ("\0\ud800", False),
    "endless output": ("while True: print('x' * 10_000)", False),
    "right, but prints more": (f"{RIGHT}; print('x' * 10**7)", False),
    "removes its output": (f"{RIGHT}; import os; os.remove(os.readlink('/proc/self/fd/1'))", False),
    "kills its group": ("import os; os.killpg(0, 9)", False),
    "kills its parent": ("import os; os.kill(os.getppid(), 9)", False),
}


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the wrapper reads /proc")
async def test_grader_gives_a_verdict_on_any_program_text(tmp_path):
    grade = grader_of_the_guide(tmp_path)
    node = LocalNode(["sh"], tmp_path)

    def grade_all():
        with Client(access=node.client.api.access) as client:
            sandbox = client.get("box")
            return {name: grade(sandbox, program) for name, (program, _) in PROGRAMS.items()}

    async with local_sandbox(node):
        verdicts = await asyncio.to_thread(grade_all)

    assert verdicts == {name: is_right for name, (_, is_right) in PROGRAMS.items()}


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the wrapper reads /proc")
async def test_grader_passes_a_right_program_with_much_input_and_output_if_its_stream_falls_silent(tmp_path):
    text = "x" * 3_000_000
    program = f"{WAIT_FOR_GO}\nprint(input())"
    node = LocalNode(["sh"], tmp_path)

    def grade():
        with Client(access=node.client.api.access) as client:
            return grader_of_the_guide(tmp_path)(client.get("box"), program, text, f"{text}\n".encode())

    async def hang(*_, **__):
        await asyncio.Event().wait()

    async with local_sandbox(node):
        grading = asyncio.create_task(asyncio.to_thread(grade))
        await until((tmp_path / "started").exists)
        for stream in node.streams:
            stream.send_bytes = hang
        (tmp_path / "go").touch()

        assert await grading is True


@pytest.mark.parametrize("error", [ExecTimeout(("python3",), 10, killed=True), SandboxEnded("team", "box", "ended")])
def test_grader_fails_a_program_that_is_too_slow_or_ends_its_container(error):
    assert grader_of_the_guide()(Mock(exec=Mock(side_effect=error)), RIGHT) is False


@pytest.mark.parametrize(
    ("outcome", "raised"),
    [
        (ExecInterrupted("the connection broke"), ExecInterrupted),
        (Unreachable("GET", "/", TimeoutError()), Unreachable),
        (SandboxEnded("team", "box", "ended"), SandboxFailed),
        (ExecResult(("python3",), 137, b"", b"", out_of_memory="node"), RuntimeError),
    ],
    ids=["broken connection", "outage", "eviction", "node out of memory"],
)
def test_grader_raises_if_the_cluster_fails(outcome, raised):
    eviction = SandboxFailed("team", "box", "failed", reason="Evicted")
    sandbox = Mock(exec=Mock(side_effect=[outcome]), wait_exit=Mock(side_effect=eviction))

    with pytest.raises(raised):
        grader_of_the_guide()(sandbox, RIGHT)


def test_grader_needs_no_call_after_its_command_that_a_leftover_process_could_break():
    sandbox = Mock()

    def run(*_, **__):
        sandbox.files = None
        sandbox.exec = None
        return ExecResult(("sh",), 0, b"", b"")

    sandbox.exec = run

    assert grader_of_the_guide()(sandbox, "") is False


def test_grader_raises_if_a_file_call_hangs():
    sandbox = Mock(exec=Mock(return_value=ExecResult(("sh",), 0, b"", b"")))
    sandbox.files.write.side_effect = ExecTimeout(("sh",), 60, killed=True)

    with pytest.raises(ExecTimeout):
        grader_of_the_guide()(sandbox, RIGHT)
