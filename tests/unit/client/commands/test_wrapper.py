"""Tests the wrapper and its kill script in real shells, and the reading of its reports."""

import asyncio
import os
import shutil
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandberth import CwdUnavailable, ExecError, ExecInterrupted, ExecTimeout, OutputTooLarge, UserUnavailable
from sandberth.client.commands.reports import End, StartReport, StreamReader
from tests.support.cancelling import cancel_repeatedly
from tests.support.processes import is_alive

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the wrapper reads /proc")
START = b"\x1etokenstart 7 8 1.25\x1e"
END = b"\x1etokenpulse\x1e\x1etokenend 3 42.50 last\x1e"
PIECES = [b"\x1e", b"\x1etok", b"\x1etokenend", b"1", b"\xff\n", b"x" * 20]


@given(st.lists(st.sampled_from(PIECES)).map(b"".join), st.integers(1, 60))
def test_exec_separates_command_output_from_its_start_and_end_markers_however_the_stream_is_split(output, size):
    reader = StreamReader("token")
    stream = b"warning" + START + output + END + b"from a background process"

    pieces = [reader.feed(stream[start : start + size]) for start in range(0, len(stream), size)]

    assert (b"".join(pieces), reader.before_start) == (output, b"warning")
    assert (reader.start, reader.end) == (StartReport(7, 8, 1.25), End(3, 42.5, is_shell_reusable=False))


def test_exec_does_not_hold_back_output_that_cannot_be_the_start_of_its_end_of_command_marker():
    assert StreamReader("token").feed(START + b"name: \x1ex") == b"name: \x1ex"


@pytest.mark.slow
async def test_exec_passes_arguments_unchanged_even_if_they_total_more_than_one_mebibyte(sandbox):
    awkward_words = ["", "-n", "it's", '"$HOME" `id` \\', "a\nb\n", "é\udcff\udc81", "*"]
    long_words = ["'x" * 60_000] * 9
    words = awkward_words + long_words

    result = await sandbox.exec(["printf", "%s\\0", *words])

    assert result.stdout_bytes.split(b"\0")[:-1] == list(map(os.fsencode, words))


async def test_exec_command_gets_only_the_environment_of_the_container_merged_with_the_env_argument(node, sandbox):
    node.environment |= {"a.b": "one\ntwo\n", "GONE": "x", "KEPT": "$HOME"}
    env = {"PATH": "/nowhere", "UID": "5", "c-d": "it's", "GONE": None, "NUMBER": 3}

    result = await sandbox.exec([shutil.which("env"), "-0"], env=env)

    found = dict(each.split("=", 1) for each in result.stdout.split("\0")[:-1])
    expected = {"PATH": "/nowhere", "UID": "5", "c-d": "it's", "NUMBER": "3", "a.b": "one\ntwo\n", "KEPT": "$HOME"}
    ignored = {"HOME", "PWD", "SHLVL", "_"}
    assert {name: value for name, value in found.items() if name not in ignored} == expected
    assert (await sandbox.exec(["printenv", "PATH"])).stdout == node.environment["PATH"] + "\n"


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("printf out; printf err >&2; exit 3", (3, "out", "err")),
        ("kill -9 $$", (137, "", "")),
        ("trap '' TERM; kill 0; exit 4", (4, "", "")),
        ("exec >&- 2>&-; exit 5", (5, "", "")),
        ("exec nonesuch 2>/dev/null", (127, "", "")),
    ],
)
async def test_exec_result_contains_only_the_output_and_exit_code_of_the_users_command(sandbox, script, expected):
    result = await sandbox.exec(["sh", "-c", script])

    assert (result.exit_code, result.stdout, result.stderr) == expected


async def test_exec_returns_the_exit_code_even_if_the_command_does_not_read_its_stdin(sandbox):
    assert (await sandbox.exec(["sh", "-c", "exit 3"], stdin=bytes(4_000_000), timeout=20)).exit_code == 3


@pytest.mark.parametrize("stdin", [None, "input"])
async def test_background_process_started_by_exec_outlives_the_command_and_can_keep_printing(sandbox, tmp_path, stdin):
    server = "until [ -e go ]; do sleep 0.05; done; head -c 3000000 /dev/zero && echo >&2 && touch printed"

    result = await sandbox.exec(["sh", "-c", f"({server}) & echo started"], stdin=stdin, timeout=20)
    (tmp_path / "go").touch()

    assert result.stdout == "started\n"
    await sandbox.exec(["sh", "-c", "until [ -e printed ]; do sleep 0.05; done"], timeout=20)


@pytest.mark.slow
async def test_exec_timeout_kills_even_detached_children_of_the_command_but_no_unrelated_process(sandbox):
    bystander = (await sandbox.exec(["sh", "-c", "sleep 60 & echo $!"])).stdout
    script = "(setsid env -i sleep 60 & echo $!); (ulimit -S -m unlimited; setsid sleep 60 & echo $!; wait) & wait"

    with pytest.raises(ExecTimeout, match="was killed") as raised:
        await sandbox.exec(["sh", "-c", script], timeout=4)

    assert [is_alive(pid) for pid in raised.value.stdout.split()] == [False, False]
    assert is_alive(bystander)


@pytest.mark.slow
async def test_exec_kills_the_command_if_its_output_exceeds_the_limit_or_the_call_is_cancelled(sandbox, tmp_path):
    with pytest.raises(OutputTooLarge) as raised:
        await sandbox.exec(["sh", "-c", "echo $$ >first; yes; sleep 60"], max_output_bytes=5)
    assert raised.value.stdout == "y\ny\ny"
    running = asyncio.create_task(sandbox.exec(["sh", "-c", "echo $$ >next; mv next second; sleep 60"]))
    await sandbox.exec(["sh", "-c", "until [ -e second ]; do sleep 0.05; done"])
    await cancel_repeatedly(running)

    assert [is_alive((tmp_path / name).read_text()) for name in ("first", "second")] == [False, False]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "prefix", "options"),
    [
        (ExecTimeout, [], {"timeout": 2, "resumable": True}),
        (OutputTooLarge, [], {"max_output_bytes": 1}),
        (OutputTooLarge, ["setsid"], {"max_output_bytes": 1}),
    ],
    ids=["timeout", "abandoned", "own group"],
)
async def test_killing_only_the_group_spares_a_daemon_which_can_still_print(sandbox, tmp_path, error, prefix, options):
    daemon = "echo up; until [ -e go ]; do sleep 0.05; done; seq 100000 && seq 100000 >&2 && touch printed"
    script = f"(sleep 60 & echo $$ $! >pids); setsid timeout 60 sh -c '{daemon}' & wait"

    with pytest.raises(error):
        await sandbox.exec([*prefix, "sh", "-c", script], kill="group", **options)
    (tmp_path / "go").touch()

    assert [is_alive(pid) for pid in (tmp_path / "pids").read_text().split()] == [False, False]
    await sandbox.exec(["sh", "-c", "until [ -e printed ]; do sleep 0.05; done"], timeout=20)


@pytest.mark.slow
@pytest.mark.parametrize("resumable", [True, False])
async def test_killing_only_the_foreground_spares_background_jobs_and_orphans(sandbox, tmp_path, resumable):
    lines = (
        "job='echo $$ >$0; exec sleep 20'",
        'sh -c "$job" background &',
        'nohup sh -c "$job" nohup &',
        """python3 -c 'import subprocess, sys; subprocess.Popen(sys.argv[1:])' sh -c "$job" orphan""",
        'sh -c "$job" first | sh -c "$job" second',
    )
    script = "\n".join(lines)

    with pytest.raises(ExecTimeout) as raised:
        await sandbox.exec(["sh", "-c", script], kill="foreground", timeout=2, resumable=resumable)

    names = ("background", "nohup", "orphan", "first", "second")
    survivors = [name for name in names if is_alive((tmp_path / name).read_text())]
    assert survivors == ["background", "nohup", "orphan"]
    assert raised.value.killed


async def test_exec_with_truncate_lets_a_noisy_command_end_and_keeps_whole_characters_of_each_streams_end(sandbox):
    script = "yes | head -c 300000; printf 'ééé!'; yes | head -c 300000 >&2; printf 123456 >&2; exit 3"

    done = await sandbox.exec(["sh", "-c", script], max_output_bytes=6, truncate=True)

    assert (done.exit_code, done.stdout, done.stderr) == (3, "éé!", "123456")


async def test_exec_rejects_a_command_name_that_the_env_program_would_mistake_for_a_variable_assignment(sandbox):
    with pytest.raises(ExecError, match="env= needs a command name"):
        await sandbox.exec(["a=b"], env={"A": "b"})

    assert (await sandbox.exec(["a=b"])).exit_code == 127


@pytest.mark.slow
async def test_exec_raises_instead_of_returning_an_exit_code_if_the_shell_around_the_command_is_killed(sandbox):
    with pytest.raises(ExecInterrupted, match="shell around it ended with exit code 137"):
        await sandbox.exec(["sh", "-c", "kill -9 $PPID"])


async def test_exec_accepts_a_cwd_that_is_absolute_or_relative_to_the_working_directory_or_to_home(sandbox, tmp_path):
    (tmp_path / "-my dir").mkdir()

    for cwd in (tmp_path / "-my dir", "-my dir", "~/-my dir"):
        assert (await sandbox.exec(["pwd"], cwd=cwd)).stdout == f"{tmp_path}/-my dir\n"


@pytest.mark.parametrize(
    ("options", "kind", "message"),
    [
        ({"cwd": "/no/such"}, CwdUnavailable, "cwd: /no/such is not a folder"),
        ({"user": "no such"}, UserUnavailable, "the image has no user no such"),
        ({"user": "0:nonesuch"}, UserUnavailable, "the image has no group nonesuch"),
    ],
)
async def test_exec_raises_and_runs_nothing_if_the_requested_directory_or_user_is_unavailable(
    sandbox, tmp_path, options, kind, message
):
    with pytest.raises(kind, match=message):
        await sandbox.exec(["touch", tmp_path / "ran"], **options)

    assert not (tmp_path / "ran").exists()
