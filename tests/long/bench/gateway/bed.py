"""The network in which each part of the benchmark runs, with a new replica."""

import tempfile
from contextlib import contextmanager
from pathlib import Path

from tests.support.gateway import DEFAULT_RMEM_MAX, gateway_bed


@contextmanager
def new_bed(round_trip_seconds=0, prelude=""):
    prelude = DEFAULT_RMEM_MAX + prelude
    with (
        tempfile.TemporaryDirectory() as folder,
        gateway_bed(Path(folder), round_trip_seconds=round_trip_seconds, prelude=prelude) as bed,
    ):
        bed.middle.forward_packets()  # A direct connection crosses the same links.
        bed.allow("*.model.test")
        yield bed
        assert "Traceback" not in bed.log(), bed.log()[-2000:]


def cpu_seconds_of(process):
    """Return the CPU time of all its threads, which other load on the machine changes little."""
    threads = Path(f"/proc/{process.pid}/task").glob("*/schedstat")
    return sum(int(each.read_text().split()[0]) for each in threads) / 1e9
