"""Tests that a shell which stays open is invisible to commands, and that idle shells are closed."""

import asyncio
import os
import shlex
import shutil
import signal
import sys

import pytest

from sandberth import AsyncClient, ExecError, ExecInterrupted, ExecTimeout, SandboxNotFound
from sandberth.client.commands import shells, wrapper
from sandberth.kube.api.kubeconfig import ClusterAccess
from tests.support.processes import is_alive, until
from tests.unit.client.local_node import LocalNode, local_sandbox

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the wrapper reads /proc")
EVERY_BYTE = bytes(range(256))


@pytest.fixture(autouse=True)
def hide_other_processes(monkeypatch, tmp_path):
    """A new orphan makes a shell retire. In a container it sees only its own, but here /proc has the machine's."""
    list_all = 'sb_processes=" $* "'
    list_own = f"""sb_processes=" "
        for sb_each; do
          [ $sb_each/cwd -ef {shlex.quote(str(tmp_path))} ] && sb_processes="$sb_processes$sb_each "
        done"""
    assert list_all in wrapper._DEFINITIONS
    monkeypatch.setattr(wrapper, "_DEFINITIONS", wrapper._DEFINITIONS.replace(list_all, list_own))


async def shell_pid_of(sandbox):
    result = await sandbox.exec(["sh", "-c", "echo $PPID"])
    return int(result.stdout)


def all_closed(node):
    return all(process.returncode is not None for process in node.processes)


@pytest.mark.slow
async def test_commands_and_small_files_share_a_connection_but_no_state(node, sandbox, tmp_path):
    (tmp_path / "sub").mkdir()
    before = await sandbox.exec(["sh", "-c", "env; pwd; umask; cat"])

    for _ in range(5):
        await sandbox.exec(["sh", "-c", "umask 077; trap '' TERM; kill 0"], env={"A": "b"}, cwd="sub", stdin="unread")
        await sandbox.files.write("file", b"-%s\\n" + EVERY_BYTE * 100)
        assert await sandbox.files.read_bytes("file") == b"-%s\\n" + EVERY_BYTE * 100
        assert await sandbox.exec(["sh", "-c", "env; pwd; umask; cat"]) == before

    assert len(node.commands) == 1


async def test_bash_that_keeps_here_documents_in_files_is_reused_too(tmp_path):
    node = LocalNode(["env", "BASH_COMPAT=50", "bash", "--posix"], tmp_path)
    async with local_sandbox(node) as sandbox:
        results = [await sandbox.exec(["sh", "-c", "cat; echo b >&2"], stdin="a") for _ in range(10)]

    assert {(each.stdout, each.stderr) for each in results} == {("a", "b\n")}
    assert len(node.commands) == 1


@pytest.mark.slow
async def test_unread_input_is_no_failure_if_the_container_turns_on_pipefail(node, sandbox):
    node.environment["SHELLOPTS"] = "pipefail"

    results = [await sandbox.exec(["true"], stdin=bytes(32_000)) for _ in range(10)]

    assert {result.exit_code for result in results} == {0}


async def test_command_that_is_rejected_takes_no_shell(node, sandbox):
    with pytest.raises(ExecError, match="env= needs a command name"):
        await sandbox.exec(["./a=b"], env={"A": "b"})

    assert node.commands == []


async def test_input_for_a_process_without_stdin_is_never_run_by_the_shell(sandbox, tmp_path):
    async with sandbox.process(["sh", "-c", "until [ -e go ]; do sleep 0.02; done"]) as process:
        await process.write("touch ran\n")
        (tmp_path / "go").touch()
        await process.wait()

    assert (await sandbox.exec(["ls"])).stdout == "go\n"


@pytest.mark.slow
@pytest.mark.parametrize("start", ["", "setsid"])
async def test_background_process_neither_prints_into_later_commands_nor_gets_their_signals(sandbox, start):
    noisy = "while echo noise && echo noise >&2; do sleep 0.01; done"
    first = await sandbox.exec(["sh", "-c", f"{start} sh -c '{noisy}' & echo $! >pid"])
    pid = int(await sandbox.files.read("pid"))

    try:
        later = await sandbox.exec(["sh", "-c", "sleep 0.2; trap '' TERM; kill 0; echo mine"])
        with pytest.raises(ExecTimeout):
            await sandbox.exec(["sleep", "60"], timeout=0.1)

        assert first.exit_code == 0
        assert (later.stdout, later.stderr) == ("mine\n", "")
        assert is_alive(pid)
    finally:
        os.kill(pid, signal.SIGKILL)


async def test_detached_command_keeps_running_and_its_shell_is_used_again(sandbox, tmp_path):
    shell = await shell_pid_of(sandbox)

    await sandbox.exec(["sh", "-c", "echo $$ >new; mv new pid; exec sleep 20"], detach=True, check=True)

    await until((tmp_path / "pid").exists)
    assert await shell_pid_of(sandbox) == shell
    await sandbox.exec(["sh", "-c", "trap '' TERM; kill 0"])
    pid = int((tmp_path / "pid").read_text())
    assert is_alive(pid)
    os.kill(pid, signal.SIGKILL)
    assert (await sandbox.exec(["nonesuch"], detach=True)).exit_code == 127


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM, signal.SIGSTOP])
async def test_next_command_runs_once_after_a_signal_to_the_idle_shell(sandbox, tmp_path, monkeypatch, number):
    monkeypatch.setattr(shells, "_ANSWER_SECONDS", 0.3)
    os.kill(await shell_pid_of(sandbox), number)

    await sandbox.exec(["sh", "-c", "echo ran >>log"], check=True)

    assert (tmp_path / "log").read_text() == "ran\n"


@pytest.mark.slow
async def test_command_whose_relay_is_killed_raises_instead_of_waiting_for_its_end(sandbox):
    kill_relays = "for p in $(cat /proc/$PPID/task/$PPID/children); do [ $p = $$ ] || kill -9 $p; done"

    with pytest.raises(ExecInterrupted):
        await sandbox.exec(["sh", "-c", kill_relays], timeout=20)


async def test_command_starts_in_the_new_working_folder_if_that_was_replaced(node, tmp_path):
    node.folder = tmp_path / "work"
    node.folder.mkdir()
    async with local_sandbox(node) as sandbox:
        await sandbox.exec(["true"])
        shutil.rmtree(node.folder)
        node.folder.mkdir()

        await sandbox.exec(["touch", "new"], check=True)

    assert (node.folder / "new").exists()


async def test_idle_shell_is_not_used_once_another_pod_has_the_name(node, sandbox):
    await sandbox.exec(["true"])
    node.pod["metadata"] = node.pod["metadata"] | {"uid": "another", "ownerReferences": []}

    with pytest.raises(SandboxNotFound):
        await sandbox.exec(["true"])


@pytest.mark.slow
async def test_timeout_lets_a_command_clean_up_and_then_kills_one_that_goes_on(sandbox, tmp_path):
    script = "trap 'echo bye; rm lock' TERM; touch lock; echo $$; while :; do sleep 0.05; done"

    with pytest.raises(ExecTimeout, match="was killed") as raised:
        await sandbox.exec(["sh", "-c", script], timeout=1)

    assert not (tmp_path / "lock").exists()
    assert not is_alive(raised.value.stdout)


@pytest.mark.skipif(os.getuid() != 0, reason="only root can switch users")
@pytest.mark.parametrize(("home", "expected"), [("/root", "/nonexistent"), ("/data", "/data")])
async def test_user_gets_its_home_unless_the_container_has_set_one(tmp_path, home, expected):
    node = LocalNode(["sh"], tmp_path)
    node.environment["HOME"] = home
    async with local_sandbox(node) as sandbox:
        assert (await sandbox.exec(["printenv", "HOME"], user="nobody")).stdout == f"{expected}\n"


@pytest.mark.slow
async def test_client_with_200_idle_sandboxes_holds_no_connection_after_the_idle_time(tmp_path, monkeypatch):
    monkeypatch.setattr(shells, "IDLE_SECONDS", 1.0)
    node = LocalNode(["sh"], tmp_path)
    async with local_sandbox(node):
        for number in range(200):
            uid = f"uid-{number}"
            node.sandbox["metadata"]["uid"] = uid
            node.pod["metadata"]["ownerReferences"][0]["uid"] = uid
            sandbox = await node.client.get("box")
            await sandbox.exec(["true"])
        assert len(node.streams) == 200
        assert not all_closed(node)

        await until(lambda: all_closed(node) and all(stream.closed for stream in node.streams))


async def test_shell_in_constant_use_is_replaced_at_its_age_limit(sandbox, monkeypatch):
    monkeypatch.setattr(shells, "MAX_AGE_SECONDS", 0.2)
    first = await shell_pid_of(sandbox)

    await sandbox.exec(["sleep", "0.2"])

    assert await shell_pid_of(sandbox) != first
    await until(lambda: not is_alive(first))


async def test_closing_the_client_ends_its_idle_shells(node, sandbox):
    await asyncio.gather(*(sandbox.exec(["sleep", "0.1"]) for _ in range(3)))

    await node.client.close()

    await until(lambda: all_closed(node))


@pytest.mark.parametrize(("variable", "options"), [(" False\r", {}), ("true", {"reuse_shells": False})])
async def test_reuse_can_be_turned_off(node, monkeypatch, variable, options):
    monkeypatch.setenv(shells.REUSE_VARIABLE, variable)
    async with local_sandbox(node, **options) as sandbox:
        assert await shell_pid_of(sandbox) != await shell_pid_of(sandbox)
        await until(lambda: all_closed(node))


def test_invalid_value_of_the_reuse_variable_is_rejected(monkeypatch):
    monkeypatch.setenv(shells.REUSE_VARIABLE, "nope")

    with pytest.raises(ValueError, match="SANDBERTH_REUSE_SHELLS must be true or false"):
        AsyncClient(access=ClusterAccess("http://127.0.0.1:1"))


async def test_command_waits_while_the_api_server_refuses_new_connections(tmp_path):
    node = LocalNode(["sh"], tmp_path)
    async with local_sandbox(node) as sandbox:
        listen_again = await node.refuse_connections()
        running = asyncio.create_task(sandbox.exec(["echo", "sent"]))
        await asyncio.sleep(0.5)
        await listen_again()

        assert (await running).stdout == "sent\n"


async def test_output_that_a_child_prints_just_after_the_command_has_ended_is_returned(sandbox):
    result = await sandbox.exec(["sh", "-c", "(sleep 0.2; echo late; echo later >&2) & echo early; exit 3"])

    assert (result.exit_code, result.stdout, result.stderr) == (3, "early\nlate\n", "later\n")


@pytest.mark.slow
async def test_wait_for_the_output_of_a_background_process_does_not_count_towards_the_timeout(sandbox):
    result = await sandbox.exec(["sh", "-c", "sleep 60 & echo $!"], timeout=1.5)

    pid = int(result.stdout)
    assert is_alive(pid)
    os.kill(pid, signal.SIGKILL)


async def test_detached_program_gets_the_variables_that_a_shell_would_drop_or_change(node, sandbox, tmp_path):
    node.environment |= {"of.container": "one\n"}
    env = {"demo-key": "two", "IFS": ":", "program": "three"}

    await sandbox.exec(["cp", "/proc/self/environ", "seen"], env=env, detach=True, check=True)

    seen = tmp_path / "seen"
    await until(lambda: seen.exists() and seen.read_text())
    assert set(seen.read_text().split("\0")) >= {"of.container=one\n", "demo-key=two", "IFS=:", "program=three"}


async def test_detached_program_does_not_ignore_sigint(sandbox, tmp_path):
    await sandbox.exec(["sh", "-c", "trap ': >caught' INT; kill -s INT $$"], detach=True)

    await until((tmp_path / "caught").exists)
