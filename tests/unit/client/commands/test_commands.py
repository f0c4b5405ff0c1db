"""Tests the arguments of commands and file calls, their queue, and their errors when a Sandbox or a stream ends."""

import asyncio
import errno
import io
import os
import signal
import sys
from contextlib import nullcontext
from datetime import timedelta
from pathlib import PurePosixPath

import pytest

from sandberth import (
    ExecError,
    ExecInterrupted,
    ExecTimeout,
    FileError,
    FileTooLarge,
    OutputTooLarge,
    SandboxEnded,
    SandboxFailed,
    SandboxNotFound,
    SandboxNotRunning,
)
from sandberth.client.commands import containers, wrapper
from sandberth.client.milestones import Snapshot
from tests.support.client_objects import ended
from tests.unit.client.local_node import LocalNode, local_sandbox

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the wrapper reads /proc")
GREETING = ["sh", "-c", "echo $$; sleep 60"]
GONE = 'container not found ("sandbox")'


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.setattr(containers, "_SANDBOX_STATUS_SECONDS", 0.01)
    return LocalNode(["sh"], tmp_path)


@pytest.fixture
async def sandbox(node):
    async with local_sandbox(node) as sandbox:
        yield sandbox


@pytest.mark.parametrize(
    ("options", "kind", "message"),
    [
        ({"command": "echo x"}, TypeError, "list of words"),
        ({"command": []}, TypeError, "list of words"),
        ({"command": ["echo", None]}, TypeError, r"command\[1\] must be a string"),
        ({"command": ["echo", "a\0"]}, ValueError, r"command\[1\] contains a zero byte"),
        ({"command": ["echo", "é" * 70_000]}, ValueError, r"command\[1\] has 140000 bytes"),
        ({"command": ["x" * 100_000] * 30}, ValueError, "command takes 3000270 bytes"),
        ({"stdin": io.BytesIO()}, TypeError, "stdin must be text or bytes, not BytesIO; call its read"),
        ({"stdin": 5}, TypeError, "stdin must be"),
        ({"env": ["A=b"]}, TypeError, "env must be a dict"),
        ({"env": {"A=b": "c"}}, ValueError, "env has an invalid name"),
        ({"env": {"A": ["b"]}}, TypeError, r"env\['A'\] must be a string"),
        ({"timeout": "5"}, TypeError, "timeout must be"),
        ({"timeout": float("nan")}, ValueError, "timeout must be"),
        ({"max_output_bytes": "1M"}, TypeError, "max_output_bytes must be"),
        ({"kill": "none"}, ValueError, "kill must be"),
        ({"user": -1}, ValueError, "user must be"),
        ({"cwd": ["/"]}, TypeError, "cwd must be"),
    ],
)
async def test_exec_rejects_an_invalid_argument_before_any_request_and_names_it_in_the_error(
    node, sandbox, options, kind, message
):
    arguments = {"command": ["true"]} | options

    with pytest.raises(kind, match=message):
        await sandbox.exec(**arguments)

    assert node.commands == []


async def test_exec_accepts_paths_and_numbers_as_arguments_a_bytearray_as_stdin_and_a_timedelta_as_timeout(sandbox):
    result = await sandbox.exec(
        [PurePosixPath("head"), "-c", 2], stdin=bytearray(b"abc"), timeout=timedelta(seconds=30), user=os.getuid()
    )

    assert (result.command, result.stdout) == (("head", "-c", "2"), "ab")


async def test_exec_keeps_the_users_command_and_environment_variables_out_of_the_request_url(node, sandbox):
    await sandbox.exec(["echo", "word"], env={"TOKEN": "secret"})

    assert len(node.commands) == 1
    *words, mark = node.commands[0]
    assert words == ["/bin/sh", "-c", wrapper._LEADER, "/bin/sh"]
    assert mark.isdigit()


@pytest.mark.slow
async def test_failed_sandbox_file_operation_raises_the_exception_class_that_matches_the_cause(sandbox, tmp_path):
    (tmp_path / "file").write_text("content")
    (tmp_path / "local/file").mkdir(parents=True)
    os.mkfifo(tmp_path / "pipe")
    files = sandbox.files

    for kind, message, call in [
        (FileNotFoundError, "none: No such file", lambda: files.read("none")),
        (FileNotFoundError, "No such file", lambda: files.list("a: Is a directory\n")),
        (IsADirectoryError, "Is a directory", lambda: files.read(".")),
        (IsADirectoryError, "Is a directory", lambda: files.write("local", "")),
        (IsADirectoryError, "cannot replace the folder", lambda: files.download("file", tmp_path / "local")),
        (NotADirectoryError, "Not a directory", lambda: files.read("file/more")),
        (NotADirectoryError, "Not a directory", lambda: files.write("file/more/new", "")),
        (NotADirectoryError, "not a folder", lambda: files.list("file")),
        (FileTooLarge, "more than 3 bytes", lambda: files.read("file", max_bytes=3)),
        (OutputTooLarge, "more than 3 bytes", lambda: files.read("/dev/zero", max_bytes=3)),
        (FileError, "pipe, socket or device", lambda: files.read("pipe")),
        (FileError, "pipe, socket or device", lambda: files.write("pipe", "")),
        (FileError, "pipe, socket or device", lambda: files.read("/dev/ptmx")),
        (FileError, "neither a file nor a folder", lambda: files.download("pipe", tmp_path / "copy")),
    ]:
        with pytest.raises(kind, match=message) as raised:
            await call()
        assert isinstance(raised.value, FileError)
    with pytest.raises(FileNotFoundError) as raised:
        await files.read("none")
    assert raised.value.errno == errno.ENOENT
    assert raised.value.filename == "none"
    assert str(raised.value) == "box:none: No such file or directory"


@pytest.mark.slow
@pytest.mark.parametrize(("resources", "says_so"), [({"cpu": 1}, True), ({"cpu": 1, "minCpu": 1}, False)])
async def test_timeout_says_so_if_the_sandbox_shares_its_cpu(sandbox, resources, says_so):
    sandbox.manifest["spec"]["resources"] = resources

    with pytest.raises(ExecTimeout) as raised:
        await sandbox.exec(["sleep", "9"], timeout=0.05)

    assert ("shares its CPU" in str(raised.value)) is says_so


@pytest.mark.slow
async def test_sandbox_file_operation_that_fails_raises_an_error_that_states_the_cause(sandbox):
    with pytest.raises(TypeError, match="content must be text or bytes, not dict"):
        await sandbox.files.write("new", {})
    with pytest.raises(TypeError, match="max_bytes must be a number"):
        await sandbox.files.read("new", max_bytes=None)
    with pytest.raises(ExecTimeout, match=r"the file call for /dev/null did not end within 0\.01 s and was killed"):
        await sandbox.files.write("/dev/null", bytes(200_000_000), timeout=0.01)


@pytest.mark.slow
async def test_exec_kills_the_command_and_raises_if_the_stream_ends_before_the_exit_code_arrives(node, sandbox):
    async with sandbox.process(GREETING) as process:
        await anext(process)
        await node.end_stream(0)

        with pytest.raises(ExecInterrupted, match=r"kubelet restarts.*it was killed"):
            await process.wait()

    assert process.exit_code is None


OOM = {"name": "sandbox", "state": {"terminated": {"exitCode": 137, "reason": "OOMKilled"}}}
EVICTION = {"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI"}


@pytest.mark.parametrize(
    ("change", "reason", "message"),
    [
        (lambda node: setattr(node, "sandbox", None), "Deleted", "it was deleted"),
        (lambda node: node.sandbox.update(status=ended("Expired")), "Expired", "Expired, the details"),
        (lambda node: node.sandbox["spec"].update(suspended=True), "Suspended", "it was suspended"),
        (lambda node: setattr(node, "pod", None), "PodLost", "its Pod was deleted"),
        (lambda node: node.pod["status"].update(containerStatuses=[OOM]), "OOMKilled", "exited with code 137"),
        (lambda node: node.pod["status"].update(conditions=[EVICTION]), "EvictionByEvictionAPI", "was evicted"),
    ],
)
async def test_exec_raises_sandbox_ended_instead_of_returning_137_if_the_command_dies_with_its_container(
    node, sandbox, change, reason, message
):
    node.client.sizing.add(Snapshot(sandbox.manifest | {"spec": {"resources": {"memoryLimit": "4Gi"}}}))
    async with sandbox.process(GREETING) as process:
        pid = int((await anext(process)).data)
        change(node)
        node.rejection = GONE
        # Kill only the command, so that the client's shell script around it survives and reports exit code 137.
        os.kill(pid, signal.SIGKILL)

        with pytest.raises(SandboxEnded, match=message) as raised:
            await process.wait()

    assert raised.value.reason == reason
    assert not node.client.sizing._uncounted  # What it has held so far says nothing about what it needs.
    if node.pod:
        expectation = pytest.raises(SandboxNotRunning, match=f"has no running container: .*{message}")
    else:
        expectation = pytest.raises(SandboxNotFound, match=f"has no Pod: .*{message}")
    with expectation:
        await sandbox.exec(["true"])


@pytest.mark.parametrize(
    ("pod_status", "sandbox_status", "cause"),
    [
        ({}, {"phase": "Succeeded"}, None),
        ({"conditions": [EVICTION]}, {}, "EvictionByEvictionAPI"),
        ({"reason": "Evicted", "message": "low on memory"}, {}, "low on memory"),
        ({}, ended("Failed"), "the details"),
    ],
)
async def test_waiting_for_a_sandbox_to_exit_raises_if_its_pod_was_evicted_even_with_exit_code_0(
    node, sandbox, pod_status, sandbox_status, cause
):
    node.pod["spec"] = {"containers": [{"resources": {"limits": {"ephemeral-storage": "1Mi"}}}]}
    exited = {"name": "sandbox", "state": {"terminated": {"exitCode": 0}}}
    node.pod["status"] = pod_status | {"containerStatuses": [exited]}
    node.sandbox["status"] |= sandbox_status
    expectation = pytest.raises(SandboxFailed, match=cause) if cause else nullcontext()

    with expectation:
        assert (await sandbox.wait_exit()).code == 0


async def test_exec_in_an_image_without_a_shell_can_run_commands_but_cannot_kill_them(tmp_path):
    node = LocalNode(None, tmp_path)
    async with local_sandbox(node) as sandbox:
        assert (await sandbox.exec(["echo", "b"])).stdout == "b\n"
        assert (await sandbox.exec(["cat"], stdin="x")).stdout == "x"
        assert [words[0] for words in node.commands] == ["/bin/sh", "sh", "echo", "cat"]
        assert (await sandbox.exec(["dash", "-c", "kill -9 $$"])).exit_code == 137
        with pytest.raises(ExecTimeout, match="may still be running"):
            await sandbox.exec(["sleep", "60"], timeout=0.1)
        with pytest.raises(ExecError, match="cwd= needs a shell"):
            await sandbox.exec(["pwd"], cwd="/")
        with pytest.raises(FileError, match="files need sh"):
            await sandbox.files.read("/etc/passwd")


@pytest.mark.parametrize("shell", [["sh"], None], ids=["wrapped", "without a shell"])
async def test_write_after_close_stdin_raises_and_leaves_the_result_intact(tmp_path, shell):
    async with local_sandbox(LocalNode(shell, tmp_path)) as sandbox, sandbox.process(["cat"], stdin=True) as process:
        await process.close_stdin()

        with pytest.raises(ExecError, match="no more input after close_stdin"):
            await process.write("late")

        assert await process.wait() == 0


async def test_missing_shell_is_forgotten_with_its_pod(tmp_path):
    node = LocalNode(None, tmp_path)
    async with local_sandbox(node) as sandbox:
        await sandbox.exec(["true"])
        node.shell = ["sh"]
        node.pod["metadata"] = node.pod["metadata"] | {"uid": "next"}

        assert (await sandbox.exec(["pwd"], cwd="/")).stdout == "/\n"


async def test_exec_ends_large_and_small_input_even_if_the_server_offers_only_protocol_v4(node, sandbox):
    node.protocol = "v4.channel.k8s.io"

    assert (await sandbox.exec(["wc", "-c"], stdin=bytes(100_000))).stdout == "100000\n"
    assert (await sandbox.exec(["cat"], stdin="works")).stdout == "works"


@pytest.mark.slow
async def test_exec_timeout_error_names_the_command_that_timed_out_and_not_another_running_command(sandbox):
    with pytest.raises(ExecTimeout) as raised:
        async with sandbox.process(["sleep", "61"]):
            await sandbox.exec(["sleep", "60"], timeout=0.1)

    assert raised.value.command == ("sleep", "60")


@pytest.mark.slow
async def test_queued_exec_calls_do_not_time_out_while_earlier_calls_keep_finishing(node):
    fails_unless_alone = ["sh", "-c", "mkdir lock && sleep 0.2 && rmdir lock"]
    async with local_sandbox(node, commands_at_once=1, request_timeout=5) as sandbox, sandbox.process(GREETING):
        results = await asyncio.gather(*(sandbox.exec(fails_unless_alone, timeout=5) for _ in range(30)))

    assert [result.exit_code for result in results] == [0] * 30


@pytest.mark.slow
async def test_file_read_times_out_if_the_client_stays_at_its_limit_of_concurrent_commands(node):
    async with local_sandbox(node, commands_at_once=1, request_timeout=2) as sandbox:
        blocking = asyncio.create_task(sandbox.exec(["sleep", "60"]))
        await asyncio.sleep(0)

        with pytest.raises(ExecError, match=r"did not start: 1 other commands .* commands_at_once"):
            await sandbox.files.read("file", timeout=1)

        blocking.cancel()
        await asyncio.wait([blocking])
        assert (await sandbox.exec(["true"])).exit_code == 0


@pytest.mark.parametrize(
    ("of_container", "of_command", "value"),
    [({}, {}, "it's $a"), ({"OPTIONS": ""}, {}, ""), ({"OPTIONS": "own"}, {}, "own"), ({}, {"OPTIONS": "own"}, "own")],
)
async def test_default_variable_gives_way_to_that_of_the_container_or_command(
    node, sandbox, of_container, of_command, value
):
    node.environment |= of_container
    sandbox.executor.set_default_env({"OPTIONS": "it's $a"})

    assert (await sandbox.exec(["printenv", "OPTIONS"], env=of_command)).stdout == f"{value}\n"
