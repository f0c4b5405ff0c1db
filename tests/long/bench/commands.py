"""Measures commands and file calls on kind, in pairs within one run.

Commands are compared with the official Python client's exec, and file calls with a client that reuses no shell.
"""

import argparse
import statistics
import sys
import time
from itertools import count

import kubernetes

from sandberth import Client
from sandberth.lab.cluster.kind.cluster import KindCluster
from tests.kind.driver import IMAGE

SMALL_FILES = 200
KILOBYTE = bytes(range(250)) * 4


def official_exec(api, sandbox):
    options = {"command": ["true"], "stdout": True, "stderr": True, "_preload_content": False}
    response = kubernetes.stream.stream(
        api.connect_get_namespaced_pod_exec, sandbox.pod_name, sandbox.namespace, **options
    )
    response.run_forever()
    response.close()
    assert response.returncode == 0


def write_and_read(sandbox):
    sandbox.files.write("/tmp/file", KILOBYTE)
    assert sandbox.files.read_bytes("/tmp/file") == KILOBYTE


def write_small_files(sandbox, folder):
    for number in range(SMALL_FILES):
        sandbox.files.write(f"/tmp/{folder}/{number % 10}/{number}.py", f"print({number})\n")


def medians(ours, theirs, pairs, *, in_a_row):
    """Return the median seconds of both calls. They take turns, each running `in_a_row` times."""
    seconds = {ours: [], theirs: []}
    for turn in range(max(1, pairs // in_a_row)):
        for call in (ours, theirs) if turn % 2 else (theirs, ours):
            for _ in range(min(pairs, in_a_row)):
                began = time.perf_counter()
                call()
                seconds[call].append(time.perf_counter() - began)
    return [statistics.median(each) for each in seconds.values()]


def cases(api, client, single_use, options):
    """Yield each case's name, its two calls, how many pairs to run, and the highest ratio that passes."""
    fields = {"run_as": "AlwaysRoot"}
    folders = count()
    with client.open(IMAGE, **fields) as box:
        same = single_use.get(box.name)
        yield "true", lambda: box.exec(["true"], check=True), lambda: official_exec(api, box), options.pairs, 0.5
        yield (
            "true, not resumable",
            lambda: box.exec(["true"], resumable=False, check=True),
            lambda: official_exec(api, box),
            options.pairs,
            0.25,
        )
        yield (
            "true, with user=",
            lambda: box.exec(["true"], user="nobody", resumable=False, check=True),
            lambda: official_exec(api, box),
            options.pairs,
            0.3,
        )
        yield "write and read 1 kB", lambda: write_and_read(box), lambda: write_and_read(same), options.pairs // 4, 0.25
        yield (
            f"write {SMALL_FILES} small files",
            lambda: write_small_files(box, next(folders)),
            lambda: write_small_files(same, next(folders)),
            1,
            0.25,
        )
    if "gvisor" not in {
        each.metadata.name for each in kubernetes.client.NodeV1Api(api.api_client).list_runtime_class().items
    }:
        print("The cluster has no RuntimeClass gvisor, so that case is left out; see make test-gvisor.")
        return
    with client.open(IMAGE, runtime_class_name="gvisor", **fields) as safe:
        yield (
            "true, under gVisor",
            lambda: safe.exec(["true"], resumable=False, check=True),
            lambda: official_exec(api, safe),
            options.pairs,
            0.8,
        )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--name", default="kind", help="the kind cluster")
    parser.add_argument("--pairs", type=int, default=200)
    options = parser.parse_args()
    kubeconfig = KindCluster(options.name).kubeconfig
    api = kubernetes.client.CoreV1Api(kubernetes.config.new_client_from_config(str(kubeconfig)))
    missed = []
    print(f"{'MEDIAN':24}{'SANDBERTH':>12}{'BASELINE':>12}{'RATIO':>7}{'LIMIT':>7}")
    with (
        Client(kubeconfig=kubeconfig, reuse_shells=True) as client,
        Client(kubeconfig=kubeconfig, reuse_shells=False) as single_use,
    ):
        for name, *calls, pairs, limit in cases(api, client, single_use, options):
            ours, theirs = medians(*calls, pairs, in_a_row=10)
            print(f"{name:24}{ours * 1000:9.1f} ms{theirs * 1000:9.1f} ms{ours / theirs:7.2f}{limit:7.2f}", flush=True)
            missed += [name] * (ours > limit * theirs)
    return f"over the limit: {'; '.join(missed)}" if missed else 0


if __name__ == "__main__":
    sys.exit(main())
