"""Tests how `sandberth run` waits for copied files and explains an end, with local processes as the Sandbox."""

import asyncio
import subprocess
import sys
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext, suppress
from dataclasses import replace
from subprocess import PIPE
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from sandberth.cli.sandboxes.shell import running
from sandberth.client import SandberthError
from sandberth.client.exits import Exit
from sandberth.control.sandboxes.reconcile.remarks import cold_start_reason
from sandberth.kube.resources.sandbox import SandboxStatus
from tests.support.virtualcluster import a_spec, virtual_cluster
from tests.support.virtualtime import in_virtual_time

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the test needs sh")


@pytest.fixture
def options(tmp_path, monkeypatch):
    for name in ("_START_FILE", "_HEARTBEAT_FILE", "_TERMINATION_LOG"):
        monkeypatch.setattr(running, name, str(tmp_path / name))
    (tmp_path / "_TERMINATION_LOG").touch()
    monkeypatch.setattr(running, "_SILENT_SECONDS", 2)
    monkeypatch.setattr(running, "_HEARTBEAT_SECONDS", 0.1)
    unset = dict.fromkeys(("replaces_entrypoint", "stdin", "tty", "keep"), False) | {"name": None, "workdir": None}
    copies = [(str(tmp_path), ".")]
    return running.RunOptions(
        fields={}, command=["echo", "ran"], env={}, copies=copies, by_exec=True, detach=True, start_seconds=9, **unset
    )


@asynccontextmanager
async def container(options):
    """Yield the Sandbox's main process. Like a kubelet, this turns $$ in its command into $."""
    words = [word.replace("$$", "$") for word in running._fields(options)["command"]]
    process = await asyncio.create_subprocess_exec(*words, stdout=PIPE, stderr=PIPE)
    try:
        async with asyncio.timeout(30):
            yield process
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()


@pytest.mark.slow
@pytest.mark.parametrize("has_upload_begun", [False, True], ids=["resumed", "run_was_killed"])
async def test_detached_command_fails_with_the_cause_if_nobody_copies_its_files(options, tmp_path, has_upload_begun):
    if has_upload_begun:
        (tmp_path / "_HEARTBEAT_FILE").write_text("\n")

    async with container(options) as process:
        output, errors = await process.communicate()

    assert (process.returncode, output) == (125, b"")
    assert b"the files of --copy are missing" in errors
    assert "a suspend has removed them" in (tmp_path / "_TERMINATION_LOG").read_text()


@pytest.mark.slow
async def test_detached_command_starts_after_an_upload_that_outlasts_its_patience(options):
    async def upload(*_):
        # A second container, which gets no heartbeats, shows when the first would have given up.
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(running, "_HEARTBEAT_FILE", "/nonexistent")
            patch.setattr(running, "_SILENT_SECONDS", 3)
            neglected = await stack.enter_async_context(container(options))
        await neglected.communicate()

    async def execute(words, **_):
        await (await asyncio.create_subprocess_exec(*words)).wait()

    async def wait(*_, **__):
        pass

    files = SimpleNamespace(upload=upload)
    sandbox = SimpleNamespace(name="box", status=SandboxStatus(), wait=wait, exec=execute, files=files)
    async with container(options) as process, AsyncExitStack() as stack:
        await running._leave(sandbox, options, await running._prepare(sandbox, options))

        assert await process.communicate() == (b"ran\n", b"")


@pytest.mark.parametrize(("code", "text"), [(137, "raise --memory"), (1, "killed earlier"), (0, "killed earlier")])
def test_oom_reason_advises_more_memory_only_if_the_program_itself_was_killed(code, text, caplog):
    running._explain(Exit(code, "OOMKilled", ""), SimpleNamespace(memory_limit=("1Gi", "--memory")))

    (message,) = caplog.messages
    assert text in message


@pytest.mark.parametrize("workdir", ["/tmp", None])
async def test_run_says_if_an_option_implicitly_skips_the_entrypoint(options, workdir, monkeypatch, caplog):
    for step in ("_prepare", "_leave"):
        monkeypatch.setattr(running, step, AsyncMock())
    client = SimpleNamespace(sandbox=lambda **_: nullcontext(SimpleNamespace(name="box")), sizing=Mock())
    caplog.set_level("INFO", running.LOG.name)

    await running.run(client, replace(options, fields={"cpu": 1, "memory": "1Gi"}, copies=[], workdir=workdir))

    assert ("skips the image's entrypoint" in caplog.text) is bool(workdir)


@pytest.mark.parametrize(
    ("limit", "level", "refresh", "reads", "is_logged"),
    [
        ({"memory_limit": "4Gi"}, "INFO", None, 1, True),
        ({"memory_limit": "4Gi"}, "INFO", SandberthError("it is unreachable"), 1, False),
        ({"memory_limit": "4Gi"}, "WARNING", None, 0, False),
        ({}, "INFO", None, 0, False),
    ],
    ids=["record", "failed read", "quiet", "no limit"],
)
async def test_run_ends_with_what_its_sandbox_has_held(  # noqa: PLR0917
    options, monkeypatch, caplog, limit, level, refresh, reads, is_logged
):
    monkeypatch.setattr(running, "_prepare", AsyncMock())
    monkeypatch.setattr(running, "_foreground", AsyncMock(return_value=3))
    status = SandboxStatus(held_memory="3Gi")
    sandbox = SimpleNamespace(name="box", status=status, manifest={"spec": {}}, refresh=AsyncMock(side_effect=refresh))
    client = SimpleNamespace(sandbox=lambda **_: nullcontext(sandbox), sizing=Mock())
    caplog.set_level(level, running.LOG.name)

    code = await running.run(client, replace(options, fields={"cpu": 1, "memory": "1Gi"} | limit, detach=False))

    assert (code, sandbox.refresh.call_count) == (3, reads)
    assert ("box held about 3Gi of memory, but reserved 1Gi" in caplog.messages) is is_logged


@pytest.mark.parametrize("name", ["-", "-x", "a\\b", "two words"])
def test_workdir_is_a_name_and_never_an_option(options, tmp_path, name):
    command = running._in_workdir(replace(options, workdir=name, command=["touch", "here"]))

    subprocess.run(command, cwd=tmp_path, env={"HOME": str(tmp_path), "OLDPWD": str(tmp_path)}, check=True)

    assert (tmp_path / name / "here").exists()


@pytest.mark.parametrize("field", ["command", "args"])
@pytest.mark.parametrize("pool_has_it", [False, True])
@in_virtual_time
async def test_line_on_a_missed_pool_names_a_differing_command_but_never_quotes_it(field, pool_has_it):
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.add_pool("team", a_spec() | ({field: ["psql", "other"]} if pool_has_it else {}), ready=1)
        await asyncio.sleep(10)
        cluster.submit("team", "box", a_spec() | {field: ["psql", "hunter2"]})
        await asyncio.sleep(10)
        missed_pool = cold_start_reason(cluster.message_of("team", "box"))

    assert "hunter2" in missed_pool
    assert running._for_command_line(missed_pool).endswith(f"it differs from the template in spec.{field}")
