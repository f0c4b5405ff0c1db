"""Tests what the operator's periodic resync requests from a real API server, and what it receives."""

import asyncio
import json
from typing import Any

import pytest

from sandberth.control.api import Api
from sandberth.control.cache.cluster import State
from sandberth.control.cache.flags import FlagSource
from sandberth.control.cache.resync import Resync
from sandberth.control.settings import Settings
from sandberth.control.telemetry.metrics import Metrics
from sandberth.kube.api.client import Client, decoded
from sandberth.kube.api.informer import Informer
from sandberth.kube.api.kubeconfig import ClusterAccess, cluster_access
from sandberth.kube.api.paths import configmap_path, pod_path, sandbox_path
from sandberth.kube.api.store import Store, mapping_key
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support.harness import Objects, OperatorProgram
from tests.integration.support.sandboxes import Sandboxes

pytestmark = pytest.mark.integration


PATHS = (pod_path(), sandbox_path())


class RecordingClient(Client):
    """A client that records the result of each list, and sets an event once all PATHS have been listed."""

    def __init__(self, access: ClusterAccess) -> None:
        super().__init__(access)
        self.results: dict[str, list[Any]] = {}
        self.listed_all = asyncio.Event()

    async def list(self, path: str, *args: Any, **options: Any) -> bytes:
        content = await super().list(path, *args, **options)
        self.results.setdefault(path, []).append(json.loads(content)["items"])
        if self.results.keys() >= {*PATHS}:
            self.listed_all.set()
        return content


async def test_periodic_resync_lists_only_one_pod_and_only_the_metadata_of_sandboxes(
    cluster: LocalCluster, operator: OperatorProgram, objects: Objects, namespace: str
) -> None:
    sandboxes = Sandboxes(objects, namespace)
    for number in range(3):
        sandboxes.apply(f"box-{number}")
    sandboxes.all_run(3)
    async with RecordingClient(cluster_access(cluster.kubeconfig)) as client:
        metrics = Metrics()
        state = State(Settings(resync_interval_seconds=0.1), Api(client, metrics), metrics)
        resync = asyncio.create_task(Resync(state, FlagSource(state, lambda: None)).run())
        await asyncio.wait_for(client.listed_all.wait(), 20)
        resync.cancel()

    assert {len(items) for items in client.results[pod_path()]} == {1}
    assert {item["kind"] for items in client.results[sandbox_path()] for item in items} == {"PartialObjectMetadata"}


@pytest.mark.versions
async def test_cache_catches_up_by_a_bookmark_if_its_watch_omits_the_last_write(cluster, namespace, monkeypatch):
    monkeypatch.setattr("sandberth.kube.api.informer._MIN_OBJECTS_FOR_REPLAY", 0)
    path = configmap_path(namespace)
    async with Client(cluster_access(cluster.kubeconfig)) as client:
        for number in range(10):  # On a busy machine the bookmark can be late, and a list takes its place.
            informer = Informer(client, path, Store(mapping_key), decoded, params={"labelSelector": "watched"})
            informer.start_at(int(await informer.read()))
            await client.post(path, {"metadata": {"generateName": "watched-", "labels": {"watched": "true"}}})
            await client.post(path, {"metadata": {"generateName": "other-"}})

            catching_up = asyncio.create_task(informer.catch_up())
            while not catching_up.done():
                # These writes stand in for the progress notifications that the local cluster's old etcd lacks.
                await client.post(path, {"metadata": {"generateName": "other-"}})
                await asyncio.wait([catching_up], timeout=0.2)
            await catching_up

            assert len(informer.store) == number + 1
            if informer.lists == 1:
                return
    pytest.fail("the informer always needed a list")
