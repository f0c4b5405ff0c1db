"""Compares the CPU time of whole `sandberth` commands with that of their kubectl counterparts, on a kind cluster."""

import argparse
import resource
import statistics
import subprocess
import sys

from sandberth import Client
from sandberth.lab.cluster.kind.cluster import KindCluster
from tests.kind.driver import IMAGE
from tests.support.processes import SANDBERTH


def cpu_seconds(program, kubeconfig, arguments):
    command, *rest = arguments
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([program, command, "--kubeconfig", kubeconfig, *rest], check=True, stdout=subprocess.DEVNULL)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (after.ru_utime - before.ru_utime) + (after.ru_stime - before.ru_stime)


def medians(cluster, our_arguments, their_arguments, pairs):
    """Return the median CPU seconds of both programs, which take turns."""
    ours = []
    theirs = []
    for _ in range(1 + pairs):
        ours.append(cpu_seconds(SANDBERTH, cluster.kubeconfig, our_arguments))
        theirs.append(cpu_seconds(cluster.kubectl, cluster.kubeconfig, their_arguments))
    # The first pair fills Python's cache of bytecode and kubectl's of API groups.
    return statistics.median(ours[1:]), statistics.median(theirs[1:])


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--name", default="kind", help="the kind cluster")
    parser.add_argument("--pairs", type=int, default=20)
    options = parser.parse_args()
    cluster = KindCluster(options.name)
    missed = []
    print(f"{'MEDIAN CPU':12}{'SANDBERTH':>12}{'KUBECTL':>12}{'RATIO':>7}{'LIMIT':>7}")
    with Client(kubeconfig=cluster.kubeconfig) as client, client.open(IMAGE) as box:
        for our_arguments, their_arguments, limit in (
            (["list"], ["get", "sandboxes"], 4.5),
            (["exec", box.name, "--", "true"], ["exec", box.pod_name, "--", "true"], 5),
        ):
            name = our_arguments[0]
            ours, theirs = medians(cluster, our_arguments, their_arguments, options.pairs)
            print(f"{name:12}{ours * 1000:9.0f} ms{theirs * 1000:9.0f} ms{ours / theirs:7.2f}{limit:7.2f}", flush=True)
            if ours > limit * theirs:
                missed.append(name)
    return f"over the limit: {'; '.join(missed)}" if missed else 0


if __name__ == "__main__":
    sys.exit(main())
