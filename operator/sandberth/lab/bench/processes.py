"""Reads the CPU time and memory of local processes from /proc."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path

from sandberth.lab.bench.errors import BenchError

OURSELVES = "bench"
_TICKS = os.sysconf("SC_CLK_TCK")
_PAGE = os.sysconf("SC_PAGE_SIZE")


def find_processes(wanted: Sequence[str], known: Mapping[str, int]) -> dict[str, int]:
    """Return PIDs by name: those in `known`, plus one for each `--process` value (NAME=PID or a unique NAME).

    Raises BenchError.
    """
    found = dict(known)
    for each in wanted:
        name, given, pid = each.partition("=")
        if not given and name in known:
            continue
        if given:
            if not pid.isdecimal() or not Path(f"/proc/{pid}").exists():
                raise BenchError(f"--process {each}: there is no process {pid!r} on this machine")
            found[name] = int(pid)
            continue
        pids = [number for number in _pids() if name in _names(number)]
        if len(pids) != 1:
            count = "no process" if not pids else f"{len(pids)} processes ({', '.join(map(str, pids[:5]))})"
            raise BenchError(f"--process {name}: {count} of that name on this machine; write NAME=PID")
        found[name] = pids[0]
    return found


def cpu_seconds(processes: Mapping[str, int]) -> dict[str, float]:
    """Return the total user and system CPU time of each process. Processes that have exited are omitted."""
    stats = {name: _stat(pid) for name, pid in processes.items()}
    return {name: (int(fields[11]) + int(fields[12])) / _TICKS for name, fields in stats.items() if fields}


def resident_bytes(processes: Mapping[str, int]) -> dict[str, int]:
    """Return the resident memory of each process. Processes that have exited are omitted."""
    return {name: int(fields[21]) * _PAGE for name, pid in processes.items() if (fields := _stat(pid))}


def _stat(pid: int) -> list[str]:
    """Return the fields of /proc/PID/stat from the third on. The second, the name, may contain spaces."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return []
    return text[text.rindex(")") + 2 :].split()


def _pids() -> list[int]:
    return [int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdecimal()]


def _names(pid: int) -> set[str]:
    """Return the process's kernel name and the first word of its command line."""
    try:
        folder = Path(f"/proc/{pid}")
        command = folder.joinpath("cmdline").read_bytes().split(b"\0")[0].decode(errors="replace")
        return {folder.joinpath("comm").read_text().strip(), Path(command).name} if command else set()
    except OSError:
        return set()
