"""Names this process in a label, and tells from such a label whether its process still runs.

A label is TABLE.PID.START. A PID means something only in its own process table, and containers or cloned machines with
the same host name have different ones. START tells a process from a later one that has got its PID.
"""

import hashlib
import os
import re
import sys
import uuid
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

lazy import psutil

_PROC = Path("/proc")
_LABEL = re.compile(r"([0-9a-f]+)\.([1-9][0-9]{0,8})\.([0-9]+)")


class ProcessState(Enum):
    RUNNING = auto()
    ENDED = auto()
    UNKNOWN = auto()


class _Stat(NamedTuple):
    is_zombie: bool
    start_ticks: int  # They count from the boot, so setting the clock does not change them.


def process_label() -> str:
    """Return the label value for this process."""
    pid = os.getpid()
    stat = _stat_of(pid)
    return f"{_process_table()}.{pid}.{stat.start_ticks if stat else 0}"


def state_of(label: str) -> ProcessState:
    """Return the state of the process with this label value. It is ENDED only if that is certain."""
    parts = _LABEL.fullmatch(label)
    if parts is None or parts[1] != _process_table():
        return ProcessState.UNKNOWN
    pid = int(parts[2])
    if not _exists(pid):
        return ProcessState.ENDED
    stat = _stat_of(pid)
    if stat is None:
        return ProcessState.RUNNING  # Its PID may have been reused, but nothing shows that.
    has_ended = stat.is_zombie or stat.start_ticks != int(parts[3])
    return ProcessState.ENDED if has_ended else ProcessState.RUNNING


def _process_table() -> str:
    """Return a digest that two processes share only if the same PID means the same to both."""
    if sys.platform != "linux":
        identity = f"{sys.platform} {uuid.getnode()}"
    else:
        identity = _linux_process_table()
    return hashlib.sha256(identity.encode()).hexdigest()[:16]


def _linux_process_table() -> str:
    try:
        boot_id = (_PROC / "sys/kernel/random/boot_id").read_text()
        pid_namespace = (_PROC / "self/ns/pid").readlink()
        is_own_proc = (_PROC / "self").readlink().name == str(os.getpid())
    except OSError:
        is_own_proc = False
    if not is_own_proc:
        return uuid.uuid4().hex  # No other process can judge this one, nor this one any other.
    # A time namespace shifts the start times that its processes read. Older kernels have none.
    time_link = _PROC / "self/ns/time"
    time_namespace = time_link.readlink() if time_link.is_symlink() else ""
    return f"{boot_id} {pid_namespace} {time_namespace}"


def _exists(pid: int) -> bool:
    if sys.platform == "win32":  # There, signal 0 is Ctrl-C.
        return bool(psutil.pid_exists(pid))
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True


def _stat_of(pid: int) -> _Stat | None:
    """Return what /proc shows of a process, or None if it is hidden or the system has no /proc."""
    try:
        content = (_PROC / str(pid) / "stat").read_bytes()
    except OSError:
        return None
    # The second field is the program's name in parentheses, which may contain anything.
    fields = content.rpartition(b")")[2].split()
    return _Stat(is_zombie=fields[0] == b"Z", start_ticks=int(fields[19]))
