"""Lets `sandberth explain` and the other commands that take a snapshot read a virtual cluster."""

import asyncio
import json
from types import SimpleNamespace

from sandberth.cli.inspection.analysis.clustersnapshot import ClusterSnapshot
from sandberth.kube import names
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import configmap_path


class _Client:
    def __init__(self, cluster, slow_resource):
        self.access = SimpleNamespace(namespace="default")
        self._cluster = cluster
        self._slow_resource = slow_resource

    async def get(self, path, _params=None):
        if path == configmap_path(names.NAMESPACE, names.FLAGS_CONFIGMAP):
            flags = self._cluster.leader.state.flags.model_dump(by_alias=True, mode="json")
            data = {key: str(value).lower() for key, value in flags.items()}
            return {"metadata": {"name": names.FLAGS_CONFIGMAP, "uid": "flags", "resourceVersion": "1"}, "data": data}
        if path not in self._cluster.api.objects:
            raise ApiError(404, "NotFound", "it does not exist", details={"name": path.rpartition("/")[2]})
        return self._cluster.api.objects[path]

    async def list(self, path, _params=None, **_):
        resource = path.rpartition("/")[2]
        if resource == self._slow_resource:
            await asyncio.sleep(0.1)
        items = [body for each, body in self._cluster.api.objects.items() if each.split("/")[-2] == resource]
        return json.dumps({"metadata": {"resourceVersion": self._cluster.api.next_version()}, "items": items}).encode()


def empty_snapshot(cluster, *, slow_resource=""):
    """Return a snapshot that has read nothing yet. The list of `slow_resource` will arrive after the others."""
    snapshot = ClusterSnapshot(_Client(cluster, slow_resource))
    snapshot.state.now_s = cluster.leader.state.now_s
    snapshot.state.wall_s = cluster.leader.state.wall_s
    return snapshot
