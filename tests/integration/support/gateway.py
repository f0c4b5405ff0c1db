"""A replica of the gateway for a local cluster: a Pod that no node runs, and the real client of the operator's feed."""

import asyncio
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from sandberth.gateway.callers import Callers
from sandberth.gateway.following import Follower
from sandberth.kube import names
from tests.integration.support.harness import Objects

# The feed's port is fixed, so each process of a test run takes a loopback address of its own.
ADDRESS = "127.64.{}.{}".format(*divmod(os.getpid() % 2**16, 256))
ADDRESS_OPTION = f"--gateway-address={ADDRESS}"


def add_replica_pod(objects: Objects) -> None:
    """Add a ready Pod whose address is the one from which this machine connects to itself."""
    metadata = {"name": names.GATEWAY, "namespace": names.NAMESPACE, "labels": {names.APP_NAME_LABEL: names.GATEWAY}}
    context = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
    privileges = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    containers = [{"name": "gateway", "image": "sandberth", "securityContext": privileges}]
    spec = {"schedulerName": "nobody", "securityContext": context, "containers": containers}
    status = {
        "podIP": "127.0.0.1",
        "podIPs": [{"ip": "127.0.0.1"}],
        "conditions": [{"type": "Ready", "status": "True"}],
    }
    objects.create({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    objects.patch("Pod", names.GATEWAY, {"status": status}, names.NAMESPACE, status=True)


@contextmanager
def replica_pod(objects: Objects) -> Iterator[None]:
    add_replica_pod(objects)
    try:
        yield
    finally:
        objects.delete("Pod", names.GATEWAY, names.NAMESPACE)


@contextmanager
def following(*, has_crashed: bool = False) -> Iterator[Callers]:
    """Follow the operator in a thread, and yield what the replica knows."""
    callers = Callers()
    loop = asyncio.new_event_loop()
    task = loop.create_task(Follower(callers, has_crashed=has_crashed).follow(ADDRESS))

    def run() -> None:
        with suppress(asyncio.CancelledError):
            loop.run_until_complete(task)
        loop.close()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield callers
    finally:
        loop.call_soon_threadsafe(task.cancel)
        thread.join()
