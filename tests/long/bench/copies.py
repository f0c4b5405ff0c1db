"""Compares `sandberth cp` with `kubectl cp` on a kind cluster: 100 MB each way, in few and in many files."""

import argparse
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from sandberth import Client
from sandberth.lab.cluster.kind.cluster import KindCluster
from tests.kind.driver import IMAGE
from tests.support.trees import describe

BYTES = 100_000_000
LIMIT = 2.0


def fill(folder, count):
    rng = random.Random(0)
    for number in range(count):
        path = folder / str(number // 100) / str(number)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(rng.randbytes(BYTES // count))


def round_trip(program, cluster, sandbox, source):
    """Return the seconds that the upload and the download take, including process start-up."""
    remote = f"{sandbox.name}:/tmp/copy"
    back = source.with_name("back")
    sandbox.exec(["rm", "-rf", "/tmp/copy"], check=True)
    shutil.rmtree(back, ignore_errors=True)
    seconds = []
    for paths in ((source, remote), (remote, back)):
        began = time.perf_counter()
        subprocess.run([*program, "cp", "--kubeconfig", cluster.kubeconfig, *paths], check=True, stdout=subprocess.PIPE)
        seconds.append(time.perf_counter() - began)
    return seconds


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--name", default="kind", help="the kind cluster")
    parser.add_argument("--pairs", type=int, default=5)
    options = parser.parse_args()
    cluster = KindCluster(options.name)
    ratios = []
    with Client(kubeconfig=cluster.kubeconfig) as client, client.open(IMAGE, memory="1Gi") as sandbox:
        for count in (10, 1_000, 10_000):
            with tempfile.TemporaryDirectory() as folder:
                source = Path(folder, "source")
                ours = []
                theirs = []
                fill(source, count)
                for _ in range(options.pairs):
                    theirs.append(round_trip([cluster.kubectl], cluster, sandbox, source))
                    ours.append(round_trip([sys.executable, "-m", "sandberth"], cluster, sandbox, source))
                    assert describe(source.with_name("back")) == describe(source), "the copy differs"
            for index, way in enumerate(("upload", "download")):
                mine, other = (statistics.median(run[index] for run in runs) for runs in (ours, theirs))
                ratios.append(mine / other)
                print(
                    f"{count:6} files, {way:8}: sandberth {mine:.2f} s, kubectl {other:.2f} s, ratio {ratios[-1]:.2f}"
                )
    return f"sandberth cp takes more than {LIMIT:g} times as long as kubectl cp" if max(ratios) > LIMIT else 0


if __name__ == "__main__":
    sys.exit(main())
