"""Manages processes that outlive the command that started them, and detects PID reuse."""

import os
import signal
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

from sandberth.lab.cluster.polling import wait_until

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_POLL_SECONDS = 0.02


@dataclass(frozen=True, slots=True)
class LocalProcess:
    """A process, identified by its PID and `birth` (boot ID and start time), so that PID reuse is detected."""

    pid: int
    birth: str


def python_command(module: str) -> list[str]:
    # With -P, files in the working directory cannot shadow modules.
    return [sys.executable, "-P", "-m", module]


def plain_environment(home: Path) -> dict[str, str]:
    """Return the variables for a cluster's program. The user's others, such as a proxy, must not affect it."""
    kept = {
        "GOGC": os.environ.get("GOGC"),
        "GOMAXPROCS": os.environ.get("GOMAXPROCS"),
        "PYTHONPATH": os.environ.get("PYTHONPATH"),
    }
    own = {"HOME": str(home), "PATH": "/usr/bin:/bin", "PYTHONUNBUFFERED": "1"}
    return own | {name: value for name, value in kept.items() if value}


def start(argv: Sequence[str], log: Path, environment: Mapping[str, str]) -> LocalProcess:
    """Start a detached program that outlives this process and ignores its Ctrl-C. Output is appended to `log`."""
    spawn = partial(
        os.posix_spawn,
        argv[0],
        list(argv),
        dict(environment),
        file_actions=[
            (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
            (os.POSIX_SPAWN_OPEN, 1, os.fspath(log), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600),
            (os.POSIX_SPAWN_DUP2, 1, 2),
            *((os.POSIX_SPAWN_CLOSE, number) for number in _inheritable_descriptors()),
        ],
    )
    try:
        pid = spawn(setsid=True)
    # Some Python builds, such as conda's, lack setsid. A new process group also shields the child from Ctrl-C.
    except NotImplementedError:
        pid = spawn(setpgroup=0)
    # The new process has a /proc entry even if it has exited, because nothing has reaped it yet.
    return LocalProcess(pid, _look_up(pid).birth)


def is_running(process: LocalProcess) -> bool:
    """Return whether this process is alive; False for a zombie or a reused PID."""
    found = _look_up(process.pid)
    if found.birth != process.birth:
        return False
    if found.state == "Z":
        if found.threads > 1:
            # A defunct process that still has other threads has not finished exiting, so its ports are still open.
            return True
        # waitpid fails if the process is not our child, and in that case its own parent reaps it.
        with suppress(ChildProcessError):
            os.waitpid(process.pid, os.WNOHANG)
        return False
    return True


def stop(process: LocalProcess, grace_seconds: float = 10.0) -> None:
    """Stop the process with SIGTERM, and with SIGKILL after the grace period. A reused PID is never signalled."""
    _signal_and_wait(process, signal.SIGTERM, grace_seconds)
    _signal_and_wait(process, signal.SIGKILL, grace_seconds)


def kill(process: LocalProcess) -> None:
    """Kill the process with SIGKILL, to simulate a crash."""
    _signal_and_wait(process, signal.SIGKILL, 10.0)


def resident_bytes(process: LocalProcess) -> int:
    """Return the resident memory of the process in bytes, or 0 if it has exited."""
    if not is_running(process):
        return 0
    try:
        pages = int(Path(f"/proc/{process.pid}/statm").read_text().split()[1])
    except OSError:
        return 0
    return pages * os.sysconf("SC_PAGE_SIZE")


def _inheritable_descriptors() -> list[int]:
    """Return the file descriptors that a child would inherit. An inherited pipe would keep its reader waiting."""
    inheritable = []
    for entry in os.listdir("/proc/self/fd"):  # noqa: PTH208  (numbers, not paths)
        # /proc/self/fd also lists the descriptor that was used to read it, which is closed by now.
        with suppress(OSError):
            if int(entry) > 2 and os.get_inheritable(int(entry)):
                inheritable.append(int(entry))
    return inheritable


def _signal_and_wait(process: LocalProcess, number: signal.Signals, seconds: float) -> None:
    if not is_running(process):
        return
    with suppress(ProcessLookupError):
        os.kill(process.pid, number)
    wait_until(lambda: not is_running(process), seconds, _POLL_SECONDS)


class _Entry(NamedTuple):
    """The start time, state and thread count of a PID from /proc. `birth` is empty if there is no such process."""

    birth: str = ""
    state: str = ""
    threads: int = 0


def _look_up(pid: int) -> _Entry:
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return _Entry()
    # The second field of /proc/PID/stat is the program's name in parentheses, and may contain spaces and parentheses.
    fields = stat[stat.rindex(")") + 2 :].split()
    state = fields[0]
    threads = int(fields[17])
    start_ticks = fields[19]
    return _Entry(f"{_BOOT_ID.read_text().strip()}:{start_ticks}", state, threads)
