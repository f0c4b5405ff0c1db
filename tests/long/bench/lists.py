"""Measures what lists of allowed hosts cost the operator: `make bench-lists`.

Bursts with the network Hosts and with Isolated take turns on one local cluster. A replica is the gateway's real client
of the feed, without traffic. While the last burst still runs, its lists are changed and the operator is restarted.
"""

import argparse
import asyncio
import os
import tempfile
import time
from contextlib import ExitStack, suppress
from datetime import datetime
from pathlib import Path
from statistics import median

from kubernetes.dynamic.exceptions import ServerTimeoutError

import sandberth
from sandberth.control.cache.stores import Stores
from sandberth.kube import names
from sandberth.kube.api.client import Client
from sandberth.kube.api.informer import Informer
from sandberth.kube.api.kubeconfig import cluster_access
from sandberth.kube.api.paths import sandbox_path
from sandberth.lab.cluster import services
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support import gateway
from tests.integration.support.applying import an_image_spec, sandbox_body
from tests.integration.support.harness import Objects, operator_program, wait_for
from tests.long.bench.gate import Verdict
from tests.long.running import run_script

NAMESPACE = "default"
AT_ONCE = 50
CHANGES = 30
SANDBOXES_PER_NODE = 50
MAX_SECONDS = 1200
MAX_BURST_RATIO = 1.1
MAX_CHANGE_SECONDS = 0.5
MAX_FEED_SECONDS = 5.0
ISOLATED = {"network": "Isolated"}
HOSTS = {"network": "Hosts", "allowedHosts": ["api.model.test", "packages.test", "*.files.test"]}


async def burst(cluster, fields, count):
    """Return the seconds until all Sandboxes run."""
    stores = Stores()
    running = set()
    stores.sandboxes.subscribe(lambda _, new: new and new.phase == "Running" and running.add(new.uid))
    limit = asyncio.Semaphore(AT_ONCE)
    spec = an_image_spec("100m", "64Mi", **fields)

    async def create(number):
        async with limit:
            await client.post(sandbox_path(NAMESPACE), sandbox_body(NAMESPACE, spec, f"box-{number}"))

    async with asyncio.timeout(MAX_SECONDS), Client(cluster_access(cluster.kubeconfig)) as client:
        informer = Informer(client, sandbox_path(NAMESPACE), stores.sandboxes, stores.decode_sandbox)
        watching = asyncio.create_task(informer.run())
        await informer.synced()
        began = time.monotonic()
        await asyncio.gather(*map(create, range(count)))
        while len(running) < count:  # noqa: ASYNC110
            await asyncio.sleep(0.02)
        watching.cancel()
    return time.monotonic() - began


def burst_on_empty_cluster(cluster, objects, fields, count):
    for kind in (names.SANDBOX_KIND, "Pod"):
        wait_for(lambda: is_emptied(objects, kind), MAX_SECONDS, "the last burst is gone")  # noqa: B023
    return asyncio.run(burst(cluster, fields, count))


def is_emptied(objects, kind):
    with suppress(ServerTimeoutError):  # The API server stops after a minute, which is too short for thousands.
        objects.delete_all(kind, NAMESPACE)
    return not objects.list(kind, NAMESPACE, limit=1)


def change_seconds(cluster):
    seconds = []
    with sandberth.Client(kubeconfig=cluster.kubeconfig, namespace=NAMESPACE) as client:
        for number in range(CHANGES):
            sandbox = client.get(f"box-{number}")
            began = time.monotonic()
            sandbox.set_allowed_hosts([f"changed-{number}.test"])
            seconds.append(time.monotonic() - began)
    return seconds


def feed_seconds(operator, addresses):
    """Return the seconds from the moment at which a new operator leads until a new replica knows every list."""
    operator.stop()
    with gateway.following() as replica:
        operator.start()
        deadline = time.monotonic() + MAX_SECONDS
        while not all(map(replica.is_sandbox, addresses)):
            assert time.monotonic() < deadline, "the replica was not fed"
            time.sleep(0.02)
        fed_at = time.time()
    *_, line = (each for each in operator.log.read_text().splitlines() if "Ready: " in each)
    return fed_at - datetime.fromisoformat(line[:23]).timestamp()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--count", type=int, default=5000, help=f"Sandboxes in a burst, at least {CHANGES}")
    parser.add_argument("--pairs", type=int, default=3)
    options = parser.parse_args()
    ratios = []
    with ExitStack() as cleanup:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        nodes = options.count // SANDBOXES_PER_NODE + 1
        cluster = LocalCluster.up(f"bench-{os.getpid()}", nodes=nodes, audit=False, new=True, cleanup=cleanup)
        services.install(cluster)
        objects = Objects(cluster, folder / "discovery.json")
        operator = operator_program(
            cluster, folder, gateway.ADDRESS_OPTION, "--allow-internet", "--trust-network-policies"
        )
        cleanup.callback(operator.stop)
        operator.restart()
        cleanup.enter_context(gateway.replica_pod(objects))
        with gateway.following():
            burst_on_empty_cluster(cluster, objects, HOSTS, AT_ONCE)  # The first Pod waits for the NetworkPolicies.
            for pair in reversed(range(options.pairs)):
                in_turn = (HOSTS, ISOLATED) if pair % 2 else (ISOLATED, HOSTS)
                seconds = {
                    fields["network"]: burst_on_empty_cluster(cluster, objects, fields, options.count)
                    for fields in in_turn
                }
                ratios.append(seconds["Hosts"] / seconds["Isolated"])
                print(f"burst: {seconds['Hosts']:.1f} s with lists, {seconds['Isolated']:.1f} s isolated", flush=True)
            changes = change_seconds(cluster)
            print(f"the slowest of {CHANGES} changes took {max(changes):.2f} s")
        addresses = [pod["status"]["podIP"] for pod in objects.list("Pod", NAMESPACE)]
        fed = feed_seconds(operator, addresses)
    verdicts = [
        Verdict(f"median time of a burst of {options.count}, relative to Isolated", median(ratios), MAX_BURST_RATIO),
        Verdict("median seconds until a change is confirmed", median(changes), MAX_CHANGE_SECONDS),
        Verdict("seconds until a new leader has fed the gateway", fed, MAX_FEED_SECONDS),
    ]
    print(*verdicts, sep="\n")
    return not all(verdict.holds for verdict in verdicts)


if __name__ == "__main__":
    run_script(main)
