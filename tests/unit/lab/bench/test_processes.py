import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from sandberth.lab.bench.errors import BenchError
from sandberth.lab.bench.processes import cpu_seconds, find_processes, resident_bytes


@pytest.fixture
def child() -> Iterator[subprocess.Popen[bytes]]:
    """Start a sleeping process with a unique name."""
    name = f"sleeper-{os.getpid()}"
    process = subprocess.Popen([name, "-c", "import time; time.sleep(60)"], executable=sys.executable)
    while not Path(f"/proc/{process.pid}/cmdline").read_bytes():
        time.sleep(0.001)  # Popen returns shortly before /proc shows the new command line.
    yield process
    process.kill()
    process.wait()


def test_bench_finds_a_process_to_measure_by_its_name_or_pid(
    child: subprocess.Popen[bytes],
) -> None:
    name = f"sleeper-{os.getpid()}"

    assert find_processes([name], {}) == {name: child.pid}
    assert find_processes([f"x={child.pid}"], {}) == {"x": child.pid}
    assert find_processes(["known"], {"known": 1, "other": 2}) == {"known": 1, "other": 2}


@pytest.mark.parametrize("wanted", ["no-such-process-anywhere", "x=999999999", "x=y"])
def test_bench_rejects_a_missing_process_or_an_invalid_pid_as_a_process_to_measure(wanted: str) -> None:
    with pytest.raises(BenchError, match="--process"):
        find_processes([wanted], {})


def test_bench_measures_cpu_and_memory_of_running_processes_and_skips_pids_that_do_not_exist() -> None:
    pids = {"me": os.getpid(), "nobody": 999_999_999}

    assert cpu_seconds(pids).keys() == resident_bytes(pids).keys() == {"me"}
    assert cpu_seconds(pids)["me"] > 0
    assert resident_bytes(pids)["me"] > 2**20
