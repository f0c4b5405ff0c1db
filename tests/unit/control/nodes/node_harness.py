"""Runs the node controller alone, on an API server without reporters. Use it in virtual time."""

import asyncio
from contextlib import asynccontextmanager
from copy import deepcopy
from random import Random

from sandberth.control.settings import Settings
from sandberth.core.resources import ZERO
from sandberth.flags import Flags
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import capacity_path, node_path
from sandberth.reporter.snapshot import report_body, take_snapshot
from tests.support.virtualcluster import Replica, WatchedApi, now_s


class NodeApi(WatchedApi):
    """Also creates and deletes NodeCapacities. Each create first raises the next of `refusals`, if there is one."""

    def __init__(self):
        super().__init__(Random(1))
        self.creates_s = []

    async def create_capacity(self, body):
        self.creates_s.append(now_s())
        await asyncio.sleep(0.01)
        if self.refusals:
            raise self.refusals.pop(0)
        path = capacity_path(body["metadata"]["name"])
        if path in self.objects:
            raise ApiError(409, "AlreadyExists", "it exists")
        return self.store(path, deepcopy(body))

    async def delete_capacity(self, name, uid):
        await self._current(capacity_path(name), None, uid)
        self.remove(capacity_path(name))


class NodeHarness:
    """One replica, which is on standby outside `leading`."""

    def __init__(self):
        self.api = NodeApi()
        self.replica = Replica(self.api, Settings(), Flags())
        self.state = self.replica.state
        self.controller = self.replica.nodes

    @asynccontextmanager
    async def leading(self):
        self.controller.resync()
        running = asyncio.create_task(self.controller.run())
        yield self
        self.controller.close()
        await asyncio.wait_for(running, 1)
        assert self.controller.capacities.queue.failures == self.replica.unexpected_exceptions == 0

    def stop_watching(self):
        self.api.replicas.clear()

    async def add_node(self, name="a"):
        """Add a ready Node, and return its UID once the controller has had time to react."""
        uid = self.store_node(name)
        await asyncio.sleep(1)
        return uid

    def store_node(self, name):
        allocatable = {"cpu": "8", "memory": "16Gi", "pods": "110"}
        status = {"allocatable": allocatable, "conditions": [{"type": "Ready", "status": "True"}]}
        return self.api.store(node_path(name), {"metadata": {"name": name}, "status": status})["metadata"]["uid"]

    def store_capacity(self, owner_uid, **spec):
        owner = {"apiVersion": "v1", "kind": "Node", "name": "a", "uid": owner_uid}
        self.api.store(capacity_path("a"), {"metadata": {"name": "a", "ownerReferences": [owner]}, "spec": spec})

    def capacity(self):
        return self.api.objects.get(capacity_path("a"))

    async def set_settings(self, **spec):
        self.api.store(capacity_path("a"), self.capacity() | {"spec": spec})
        await asyncio.sleep(1)

    async def report(self, sequence, allocatable=ZERO):
        uid = self.api.objects[node_path("a")]["metadata"]["uid"]
        report = report_body(take_snapshot([]), uid, allocatable, ZERO, interval_seconds=20)
        status = self.capacity().get("status", {}) | {"report": report | {"epoch": 1, "sequence": sequence}}
        self.api.store(capacity_path("a"), self.capacity() | {"status": status})
        await asyncio.sleep(1)


def remembered_by(part):
    """Return as text what a part of the node controller holds, apart from the operator's shared state."""
    texts = []
    for value in vars(part).values():
        if type(value).__module__.startswith("sandberth.control.nodes."):
            texts.append(remembered_by(value))
        elif isinstance(value, dict | set | list):
            texts.append(repr(value))
    return " ".join(texts)
