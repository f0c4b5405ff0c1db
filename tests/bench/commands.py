"""Compares the time of `exec(["true"])` with that of the official Python client's exec, in one Pod on kind."""

import argparse
import statistics
import sys
import time

import kubernetes

from sandberth import Client
from sandberth.lab.cluster.kind.cluster import KindCluster
from tests.kind.driver import IMAGE

LIMIT = 1.3


def official_exec(api, sandbox):
    options = {"command": ["true"], "stdout": True, "stderr": True, "_preload_content": False}
    response = kubernetes.stream.stream(
        api.connect_get_namespaced_pod_exec, sandbox.pod_name, sandbox.namespace, **options
    )
    response.run_forever()
    response.close()
    return response.returncode


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--name", default="kind", help="the kind cluster")
    parser.add_argument("--pairs", type=int, default=200)
    options = parser.parse_args()
    kubeconfig = KindCluster(options.name).kubeconfig
    api = kubernetes.client.CoreV1Api(kubernetes.config.new_client_from_config(str(kubeconfig)))
    with Client(kubeconfig=kubeconfig) as client, client.open(IMAGE) as sandbox:
        calls = {"sandberth": lambda: sandbox.exec(["true"]).exit_code, "official": lambda: official_exec(api, sandbox)}
        seconds = {name: [] for name in calls}
        for pair in range(options.pairs):
            for name in sorted(calls, reverse=bool(pair % 2)):
                began = time.perf_counter()
                assert calls[name]() == 0
                seconds[name].append(time.perf_counter() - began)
    ours, theirs = (statistics.median(each) for each in seconds.values())
    print(f"median: sandberth {ours * 1000:.1f} ms, official client {theirs * 1000:.1f} ms, ratio {ours / theirs:.2f}")
    return f"exec takes more than {LIMIT:g} times as long as the official client's" if ours > LIMIT * theirs else 0


if __name__ == "__main__":
    sys.exit(main())
