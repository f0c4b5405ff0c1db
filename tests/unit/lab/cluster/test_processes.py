import os
import platform
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from sandberth.lab.cluster import processes
from sandberth.lab.cluster.processes import LocalProcess

SLEEP = ["/bin/sh", "-c", "exec sleep 60"]
STUBBORN = ["/bin/sh", "-c", "trap '' TERM; echo ready; while :; do sleep 0.05; done"]


@pytest.fixture
def log(tmp_path: Path) -> Path:
    return tmp_path / "program.log"


@pytest.fixture
def sleeper(log: Path) -> Iterator[LocalProcess]:
    process = processes.start(SLEEP, log, os.environ)
    yield process
    processes.kill(process)


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def can_spawn_sessions() -> bool:
    try:
        os.waitpid(os.posix_spawnp("true", ["true"], os.environ, setsid=True), 0)
    except NotImplementedError:  # conda's Python
        return False
    return True


def test_started_cluster_process_has_its_own_process_group_and_if_possible_session(sleeper: LocalProcess) -> None:
    assert processes.is_running(sleeper)
    assert os.getpgid(sleeper.pid) == sleeper.pid
    assert (os.getsid(sleeper.pid) == sleeper.pid) == can_spawn_sessions()
    assert processes.resident_bytes(sleeper) > 0


def test_stopped_cluster_process_is_reaped_and_reports_no_memory_usage(sleeper: LocalProcess) -> None:
    processes.stop(sleeper)

    assert not processes.is_running(sleeper)
    assert not Path(f"/proc/{sleeper.pid}").exists()
    assert processes.resident_bytes(sleeper) == 0


def test_process_that_ignores_sigterm_is_killed_after_the_grace_period(log: Path) -> None:
    process = processes.start(STUBBORN, log, os.environ)
    wait_until(lambda: "ready" in log.read_text())

    processes.stop(process, grace_seconds=0.2)

    wait_until(
        lambda: not processes.is_running(process)
    )  # On a busy machine a killed process can take a moment to exit.


def test_stop_and_kill_do_not_signal_another_process_that_reuses_the_pid(sleeper: LocalProcess) -> None:
    predecessor = replace(sleeper, birth=f"{sleeper.birth}0")

    processes.stop(predecessor)
    processes.kill(predecessor)

    assert not processes.is_running(predecessor)
    assert processes.is_running(sleeper)


def test_stopping_a_process_ignores_a_pid_that_was_recorded_before_a_reboot(sleeper: LocalProcess) -> None:
    boot, ticks = sleeper.birth.split(":")
    before_reboot = replace(sleeper, birth=f"{boot[::-1]}:{ticks}")

    processes.stop(before_reboot)

    assert processes.is_running(sleeper)


def test_exited_process_is_reported_as_not_running_and_its_output_is_logged(log: Path) -> None:
    process = processes.start(["/bin/sh", "-c", "echo said; echo warned >&2"], log, os.environ)
    wait_until(lambda: not processes.is_running(process))

    assert log.read_text() == "said\nwarned\n"
    processes.stop(process)


def test_started_process_does_not_inherit_open_pipes_of_the_caller(log: Path) -> None:
    reader, writer = os.pipe()
    os.set_inheritable(writer, True)

    process = processes.start(SLEEP, log, os.environ)
    os.close(writer)

    # Reading end-of-file from the pipe proves that the started process did not inherit its write end.
    assert os.read(reader, 1) == b""
    os.close(reader)
    processes.kill(process)


def test_process_counts_as_running_until_its_last_thread_exits(log: Path) -> None:
    """A killed process briefly shows as a zombie while its other threads still hold its ports."""
    # The `exit` system call, which ends only the calling thread, has number 93 on arm64 and 60 on x86-64.
    exit_this_thread = 93 if platform.machine() == "aarch64" else 60
    script = (
        "import ctypes, threading, time; threading.Thread(target=time.sleep, args=(60,)).start(); "
        f"ctypes.CDLL(None).syscall({exit_this_thread}, 0)"
    )
    process = processes.start([sys.executable, "-c", script], log, os.environ)
    wait_until(lambda: ") Z " in Path(f"/proc/{process.pid}/stat").read_text())

    running_without_main_thread = processes.is_running(process)
    processes.stop(process)

    assert running_without_main_thread
    assert not processes.is_running(process)


def test_cluster_process_gets_its_own_process_group_if_posix_spawn_does_not_support_setsid(tmp_path, monkeypatch):
    real = os.posix_spawn

    def spawn(*arguments, **options):
        if "setsid" in options:
            raise NotImplementedError
        return real(*arguments, **options)

    monkeypatch.setattr(os, "posix_spawn", spawn)
    process = processes.start(["/bin/sleep", "30"], tmp_path / "log", {})
    group = os.getpgid(process.pid)
    processes.kill(process)

    assert group == process.pid
