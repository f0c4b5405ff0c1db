"""Tests which Sandboxes `inspect sandbox cleanup` deletes, with real processes as their owners."""

import os
import subprocess
import sys
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from sandberth.frameworks.inspect_ai import processes
from sandberth.frameworks.inspect_ai.cleanup import delete_by_name, delete_leftovers, owner_labels
from sandberth.frameworks.inspect_ai.framework import ORIGIN_LABEL, PROCESS_LABEL
from sandberth.frameworks.inspect_ai.processes import ProcessState, process_label, state_of

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="it needs /proc")
# Running the file by its path saves importing the whole package.
OWNER = "import runpy, sys; print(runpy.run_path(sys.argv[1])['process_label'](), flush=True); sys.stdin.read()"


@pytest.fixture
def owner():
    words = [sys.executable, "-c", OWNER, processes.__file__]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        process.label = process.stdout.readline().strip()
        yield process


def client_with(**labels_by_name):
    sandboxes = [
        SimpleNamespace(name=name, manifest={"metadata": {"labels": labels}}, delete=AsyncMock())
        for name, labels in labels_by_name.items()
    ]
    return SimpleNamespace(namespace="team", list=AsyncMock(return_value=sandboxes))


def deleted(client):
    return [each.name for each in client.list.return_value if each.delete.await_count]


def test_process_has_ended_once_it_is_killed_even_if_its_parent_has_not_waited_for_it(owner):
    assert state_of(owner.label) is ProcessState.RUNNING

    owner.kill()
    os.waitid(os.P_PID, owner.pid, os.WEXITED | os.WNOWAIT)

    assert state_of(owner.label) is ProcessState.ENDED


def test_process_has_ended_if_a_later_one_has_its_pid():
    table_and_pid, _, start = process_label().rpartition(".")

    assert state_of(f"{table_and_pid}.{int(start) - 1}") is ProcessState.ENDED


def test_process_counts_as_running_if_its_pid_exists_but_its_start_is_hidden(owner, monkeypatch):
    monkeypatch.setattr(processes, "_stat_of", lambda _: None)

    assert state_of(owner.label) is ProcessState.RUNNING


@pytest.mark.parametrize(
    ("proc_of_cleanup", "state"),
    [
        (("a", "pid:[1]", os.getpid()), ProcessState.RUNNING),
        (("b", "pid:[1]", os.getpid()), ProcessState.UNKNOWN),
        (("a", "pid:[2]", os.getpid()), ProcessState.UNKNOWN),
        (("a", "pid:[1]", os.getpid() + 1), ProcessState.UNKNOWN),
    ],
    ids=["same", "other machine", "other container", "/proc of the host"],
)
def test_pid_is_judged_only_in_its_own_process_table(tmp_path, monkeypatch, proc_of_cleanup, state):
    def use_proc(name, boot_id, pid_namespace, pid):
        proc = tmp_path / name
        (proc / "sys/kernel/random").mkdir(parents=True)
        (proc / "sys/kernel/random/boot_id").write_text(boot_id)
        (proc / f"{pid}/ns").mkdir(parents=True)
        (proc / f"{pid}/ns/pid").symlink_to(pid_namespace)
        (proc / "self").symlink_to(str(pid))
        monkeypatch.setattr(processes, "_PROC", proc)

    use_proc("owner", "a", "pid:[1]", os.getpid())
    label = process_label()
    use_proc("cleanup", *proc_of_cleanup)

    assert state_of(label) is state


async def test_cleanup_deletes_only_own_sandboxes_of_ended_processes_and_counts_the_others(owner):
    owner.kill()
    owner.wait()
    live = owner_labels()
    dead = live | {PROCESS_LABEL: owner.label}
    client = client_with(
        dead=dead,
        live=live,
        also_live=live,
        teammate=dead | {ORIGIN_LABEL: "other"},
        other_container=live | {PROCESS_LABEL: f"abc.{owner.pid}.1"},
        without_process={ORIGIN_LABEL: live[ORIGIN_LABEL]},
    )

    lines = await delete_leftovers(client)

    assert deleted(client) == ["dead"]
    assert [line.split()[:2] for line in lines] == [["Deleted", "1"], ["Spared", "2"], ["Left", "3"]]
    assert lines[-1].endswith(f'{PROCESS_LABEL} notin ({live[PROCESS_LABEL]})"')


async def test_cleanup_with_a_name_deletes_that_sandbox_although_its_process_runs():
    client = client_with(kept=owner_labels(), other=owner_labels())

    assert (await delete_by_name(client, "kept"), await delete_by_name(client, "missing")) == (True, False)
    assert deleted(client) == ["kept"]
