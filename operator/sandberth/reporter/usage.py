"""Reads the CPU and memory usage of all nodes from metrics.k8s.io."""

import logging
from collections.abc import Mapping

import msgspec

from sandberth.core.errors import SandberthError
from sandberth.core.quantity import cpu_millicores, whole_bytes
from sandberth.core.resources import Resources
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import path_of
from sandberth.kube.resources.podmodel import PodMetadata
from sandberth.reporter.problemlog import ProblemLog

LOG = logging.getLogger(__name__)
NODE_METRICS_PATH = path_of("metrics.k8s.io", "v1beta1", "nodes")


class _NodeMetrics(msgspec.Struct):
    metadata: PodMetadata
    usage: dict[str, str]


class _List(msgspec.Struct):
    items: list[_NodeMetrics]


class NodeMetrics:
    """The latest metrics.k8s.io response. Usage is unknown for unlisted nodes, and for all while the API fails."""

    def __init__(self, client: Client, timeout_seconds: float) -> None:
        self._client = client
        self._timeout_seconds = timeout_seconds
        self._usage: Mapping[str, Resources] = {}
        self._problem = ProblemLog(LOG, "metrics.k8s.io responds again; reports include usage.")

    def of(self, node_name: str) -> Resources | None:
        """Return the node's usage, None if that is unknown."""
        return self._usage.get(node_name)

    async def refresh(self) -> None:
        """Read all nodes' usage, in one request. Never raises; a change of state is logged once."""
        try:
            content = await self._client.list(NODE_METRICS_PATH, timeout_seconds=self._timeout_seconds)
            items = msgspec.json.decode(content, type=_List).items
            self._usage = {item.metadata.name: _resources(item.usage) for item in items}
        except (SandberthError, msgspec.MsgspecError, ValueError, KeyError) as error:
            self._usage = {}
            is_absent = isinstance(error, ApiError) and error.not_found
            what = "metrics.k8s.io is not served" if is_absent else f"metrics.k8s.io fails: {error}"
            self._problem.begin("absent" if is_absent else "failing", f"Reports leave usage out: {what}")
        else:
            self._problem.end()


def _resources(usage: Mapping[str, str]) -> Resources:
    return Resources(cpu_millicores(usage["cpu"]), whole_bytes(usage["memory"]))
