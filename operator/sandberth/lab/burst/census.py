"""Reads the nodes' capacity and load before a benchmark starts."""

from collections import Counter
from collections.abc import Mapping
from typing import Any

import msgspec

from sandberth.core.nodes.constraints import Constraints
from sandberth.core.quantity import QuantityError, cpu_millicores
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.listing import list_all
from sandberth.kube.api.paths import capacity_path, node_path, path_of, pod_path
from sandberth.kube.resources.nodes import decode_node, node_facts
from sandberth.kube.resources.poddecoding import decode_pod
from sandberth.lab.burst.nodeload import Census

_METRICS = path_of("metrics.k8s.io", "v1beta1", "nodes")


async def take_census(client: Client, labels: Mapping[str, str]) -> tuple[Census | None, list[str]]:
    """Return the capacity and load of the nodes that accept any Pod with this selector, and notes for the user.

    If the user may not list nodes, return None as the load. The results then have no per-node figures.
    """
    notes: list[str] = []
    try:
        nodes = [node_facts(decode_node(raw)) for raw in await list_all(client, node_path())]
    except ApiError as error:
        return None, [f"figures of nodes are left out: {error.message}"]
    demands = Constraints(node_selector=tuple(labels.items()))
    usable = {
        node.name: node.allocatable.cpu_millicores
        for node in nodes
        if node.ready and not node.cordoned and demands.rejection(node) is None
    }
    others: Counter[str] = Counter()
    try:
        for raw in await list_all(client, pod_path()):
            pod = decode_pod(raw)
            if pod.bound and not pod.terminal:
                others[pod.node_name] += pod.nominal.cpu_millicores
    except ApiError as error:
        notes.append(f"the requests of other Pods are not counted: {error.message}")
    return Census(usable, {name: others[name] for name in usable}, await _usage(client)), notes


async def _usage(client: Client) -> Mapping[str, int] | None:
    """Return each node's CPU usage in millicores from metrics.k8s.io or, failing that, from NodeCapacity reports."""
    try:
        items = [msgspec.json.decode(raw) for raw in await list_all(client, _METRICS)]
        if items:
            return {item["metadata"]["name"]: _millicores(item.get("usage")) for item in items}
    except ApiError:
        pass  # The metrics API is not installed, or the user may not read it.
    try:
        items = [msgspec.json.decode(raw) for raw in await list_all(client, capacity_path())]
    except ApiError:
        return None
    reports = {item["metadata"]["name"]: item.get("status", {}).get("report", {}) for item in items}
    return {name: _millicores(report["used"]) for name, report in reports.items() if "used" in report} or None


def _millicores(amounts: Any) -> int:
    try:
        return cpu_millicores(amounts["cpu"])
    except QuantityError, KeyError, TypeError:
        return 0
