"""Builds the Node objects of a local cluster and waits until they are Ready."""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from sandberth.core.wording import counted
from sandberth.lab.cluster.api import ClusterApi
from sandberth.lab.cluster.errors import ClusterError

NOT_READY_TAINT = "node.kubernetes.io/not-ready"
_POLL_SECONDS = 0.1
_ARCHITECTURE = "amd64"


@dataclass(frozen=True, slots=True)
class NodeSize:
    """The capacity of a simulated node, as Kubernetes quantities. All of it is allocatable."""

    cpu: str = "192"
    memory: str = "512Gi"
    pods: int = 500


def node_object(
    name: str,
    size: NodeSize,
    labels: Mapping[str, str] | None = None,
    taints: Sequence[Mapping[str, str]] = (),
    extended: Mapping[str, str] | None = None,
) -> dict[str, Any]:
    """Return the Node to create; `extended` adds countable resources such as {"example.com/gpu": "8"}."""
    own_labels = {
        "kubernetes.io/hostname": name,
        "kubernetes.io/arch": _ARCHITECTURE,
        "kubernetes.io/os": "linux",
    }
    resources = {"cpu": size.cpu, "memory": size.memory, "pods": str(size.pods), "ephemeral-storage": "1Ti"}
    resources |= extended or {}
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": name, "labels": own_labels | dict(labels or {})},
        "spec": {"taints": [dict(taint) for taint in taints]} if taints else {},
        "status": {
            "capacity": resources,
            "allocatable": resources,
            "nodeInfo": {
                "architecture": _ARCHITECTURE,
                "operatingSystem": "linux",
                "kubeletVersion": "simulated",
                "osImage": "",
                "kernelVersion": "",
                "containerRuntimeVersion": "",
                "kubeProxyVersion": "",
                "machineID": "",
                "systemUUID": "",
                "bootID": "",
            },
        },
    }


def is_ready(node_or_pod: Mapping[str, Any]) -> bool:
    conditions = node_or_pod.get("status", {}).get("conditions", [])
    return any(each["type"] == "Ready" and each["status"] == "True" for each in conditions)


def is_usable(node: Mapping[str, Any]) -> bool:
    """Return whether a Node is Ready and no longer has the taint that new Nodes start with."""
    taints = node.get("spec", {}).get("taints", [])
    return is_ready(node) and all(taint["key"] != NOT_READY_TAINT for taint in taints)


def wait_until_usable(api: ClusterApi, names: Sequence[str], timeout_seconds: float, check: Callable[[], None]) -> None:
    """Wait until all named nodes are Ready and untainted. Raises ClusterError on timeout.

    `check` is called while waiting, and should raise an error if a program of the cluster has exited.
    """
    deadline = time.monotonic() + timeout_seconds
    while True:
        usable = {node["metadata"]["name"] for node in api.get("/api/v1/nodes")["items"] if is_usable(node)}
        waiting = [name for name in names if name not in usable]
        if not waiting:
            return
        check()
        if time.monotonic() > deadline:
            raise ClusterError(
                f"{len(waiting)} of {counted(len(names), 'node')} not Ready after {timeout_seconds:.0f} s, "
                f"{waiting[0]} first"
            )
        time.sleep(_POLL_SECONDS)
