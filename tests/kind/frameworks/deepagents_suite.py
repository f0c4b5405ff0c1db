"""The tests that LangChain publishes for backends of deepagents, and tests of what they leave out."""

import asyncio
import os
import runpy
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from deepagents.backends import LocalShellBackend
from langchain_core.language_models.fake_chat_models import GenericFakeChatModel
from langchain_core.messages import AIMessage, ToolMessage
from langchain_core.outputs import ChatGeneration, ChatResult
from langchain_tests import integration_tests

from sandberth import Client, ExecInterrupted, ExecTimeout, SandboxEnded, SandboxError, Unreachable
from sandberth.frameworks.deepagents import SandberthBackend

EXAMPLE = Path(__file__).parents[3] / "docs/examples/deepagents/agent.py"
# OUTDATED lists the tests of deepagents' suite that even its own LocalShellBackend fails. They expect `glob` to return
# relative paths and folders, or `write` to refuse to overwrite a file.
OUTDATED = (
    "test_glob",
    "test_glob_basic_pattern",
    "test_glob_hidden_files_explicitly",
    "test_glob_with_character_class",
    "test_glob_with_directories",
    "test_glob_with_question_mark",
    "test_write_existing_file_fails",
)


@pytest.fixture(scope="module")
def opened():
    image = os.environ["SANDBOX_IMAGE"]
    runtime_class = os.environ.get("SANDBOX_RUNTIME_CLASS")
    with Client() as client, client.open(image, run_as="Root", runtime_class_name=runtime_class) as sandbox:
        assert ("gvisor" in sandbox.files.read("/proc/version")) == bool(runtime_class)
        yield sandbox


class TestStandard(integration_tests.SandboxIntegrationTests):
    @pytest.fixture(scope="class")
    @classmethod
    def sandbox(cls, opened):
        # Run as a non-root user, because one deepagents test expects file permissions to deny access.
        return SandberthBackend(opened, user="nobody")

    @pytest.fixture(autouse=True)
    def _expect_outdated_tests_to_fail(self, request):
        if request.node.name in OUTDATED:
            reason = "LocalShellBackend of deepagents fails this test too"
            request.applymarker(pytest.mark.xfail(reason=reason, raises=AssertionError, strict=True))


def test_deepagents_backend_merges_stdout_and_stderr_in_order_and_runs_in_its_cwd(opened):
    response = SandberthBackend(opened, cwd="/usr").execute("echo 1; echo 2 >&2; pwd; exit 3")

    assert (response.output, response.exit_code) == ("1\n2\n/usr\n", 3)


def test_deepagents_backend_returns_the_output_so_far_after_a_timeout(opened):
    response = SandberthBackend(opened, timeout=3).execute("echo so far; sleep 60")

    assert response.exit_code == 124
    assert response.output.startswith("so far\n")


def test_deepagents_backend_runs_ten_commands_at_once_and_kills_them_when_they_are_cancelled(opened):
    backend = SandberthBackend(opened)
    opened.exec(["mkdir", "/tmp/pids"], check=True)

    async def cancel_once_all_run():
        commands = [backend.aexecute("touch /tmp/pids/$$; sleep 600") for _ in range(10)]
        calls = asyncio.gather(*commands, return_exceptions=True)  # Otherwise it would end with the first of them.
        waiting = ["sh", "-c", "until [ $(ls /tmp/pids | wc -l) = 10 ]; do sleep 0.2; done"]

        def wait():
            with opened.process(waiting, timeout=60) as process:
                process.wait()

        await asyncio.to_thread(wait)
        calls.cancel()
        await asyncio.gather(calls, return_exceptions=True)

    asyncio.run(cancel_once_all_run())

    # Under gVisor, so many kills at once can take longer than a cancelled call waits for them.
    all_gone = "for pid in $(ls /tmp/pids); do while grep -qs sleep /proc/$pid/cmdline; do sleep 1; done; done"
    assert backend.execute(all_gone, timeout=300).exit_code == 0


def test_deepagents_backend_reports_an_invalid_command_but_raises_an_error_of_the_program(opened, monkeypatch):
    def interrupted(**_):
        raise ValueError("from a signal handler")

    backend = SandberthBackend(opened)

    assert "zero byte" in backend.execute("echo \0").output
    assert "zero byte" in asyncio.run(backend.aexecute("echo \0")).output
    monkeypatch.setattr(opened, "exec", interrupted)
    with pytest.raises(ValueError, match="from a signal handler"):
        backend.execute("true")


def test_deepagents_backend_truncates_endless_output(opened):
    assert SandberthBackend(opened).execute("yes").truncated


def test_deepagents_backend_downloads_a_file_of_70_megabytes(opened):
    backend = SandberthBackend(opened)
    backend.execute("head -c 70000000 /dev/zero > /tmp/large")

    (response,) = backend.download_files(["/tmp/large"])

    assert (response.error, len(response.content)) == (None, 70_000_000)


CALLS = {
    "execute": lambda backend: backend.execute("true"),
    "aexecute": lambda backend: asyncio.run(backend.aexecute("true")),
    "ls": lambda backend: backend.ls("/"),
    "upload": lambda backend: backend.upload_files([("/a", b"")]),
    "download": lambda backend: backend.download_files(["/a"]),
}


@pytest.mark.parametrize("call", CALLS)
def test_deepagents_backend_raises_if_the_sandbox_is_gone(call):
    with Client() as client:
        sandbox = client.create(image=os.environ["SANDBOX_IMAGE"], cpu="10m", memory="16Mi", suspended=True)
        sandbox.delete()

        with pytest.raises(SandboxError, match=sandbox.name):
            CALLS[call](SandberthBackend(sandbox))


def backend_that_fails_with(error):
    files = Mock(write=Mock(side_effect=error), read_bytes=Mock(side_effect=error))
    return SandberthBackend(Mock(exec=Mock(side_effect=error), call_async=AsyncMock(side_effect=error), files=files))


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("error", [SandboxEnded("team", "box", "ended"), Unreachable("GET", "/", TimeoutError())])
def test_deepagents_backend_raises_if_a_failed_call_has_lost_its_sandbox_or_the_api_server(call, error):
    with pytest.raises(type(error)):
        CALLS[call](backend_that_fails_with(error))


@pytest.mark.parametrize("error", [ExecInterrupted("the connection broke"), ExecTimeout(("sh",), 1, killed=True)])
def test_deepagents_backend_never_takes_a_failed_call_for_an_empty_folder_or_a_missing_file(error):
    backend = backend_that_fails_with(error)

    results = [
        backend.ls("/a"),
        asyncio.run(backend.als("/a")),
        backend.delete("/a"),
        asyncio.run(backend.adelete("/a")),
        backend.read("/a"),
        backend.glob("*", "/a"),
        backend.grep("word", "/a"),
    ]

    assert [str(error) in result.error for result in results] == [True] * len(results)
    assert str(error) in backend.execute("true").output


class ScriptedModel(GenericFakeChatModel):
    """Makes the tool calls in `messages`, and then answers with the last tool's output."""

    def bind_tools(self, *_, **__):
        return self

    def _generate(self, messages, *_, **__):
        outputs = [each.text for each in messages if isinstance(each, ToolMessage)]
        return ChatResult(generations=[ChatGeneration(message=next(self.messages, None) or AIMessage(outputs[-1]))])


def test_deepagents_backend_runs_the_example_agent_from_the_manual():
    calls = [
        {"id": "1", "name": "write_file", "args": {"file_path": "/tmp/answer.py", "content": "print(6 * 7)"}},
        {"id": "2", "name": "execute", "args": {"command": "python /tmp/answer.py; hostname"}},
    ]
    model = ScriptedModel(messages=(AIMessage("", tool_calls=[call]) for call in calls))

    assert runpy.run_path(str(EXAMPLE))["ask"](model, "What is 6 * 7?").startswith("42\nsandbox-")


@pytest.mark.parametrize("name", OUTDATED)
def test_deepagents_tests_that_are_expected_to_fail_also_fail_with_deepagents_own_local_shell_backend(name, tmp_path):
    class Suite(integration_tests.SandboxIntegrationTests):
        sandbox_root_dir = str(tmp_path)

    backend = LocalShellBackend(root_dir=tmp_path, virtual_mode=False, inherit_env=True)

    with pytest.raises(AssertionError):
        getattr(Suite(), name)(backend, str(tmp_path))
