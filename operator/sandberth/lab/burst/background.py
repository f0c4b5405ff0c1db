"""Simulates node usage that no request accounts for, and serves it as metrics.k8s.io.

A CustomResourceDefinition serves that API group, so the reporter and the benchmark need no special code to read it.
"""

import json
from collections.abc import Mapping
from random import Random
from typing import Any

from sandberth.core.quantity import format_cpu
from sandberth.lab.cluster.base import Cluster
from sandberth.lab.cluster.kubectl import run_kubectl

_API_VERSION = "metrics.k8s.io/v1beta1"
_DEFINITION: dict[str, Any] = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {
        "name": "nodes.metrics.k8s.io",
        "annotations": {"api-approved.kubernetes.io": "unapproved, a test cluster simulates a metrics server"},
    },
    "spec": {
        "group": "metrics.k8s.io",
        "scope": "Cluster",
        "names": {"plural": "nodes", "singular": "node", "kind": "NodeMetrics", "listKind": "NodeMetricsList"},
        "versions": [
            {
                "name": "v1beta1",
                "served": True,
                "storage": True,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}},
            }
        ],
    },
}


def background_millicores(nodes: int, least: float, most: float, seed: int) -> dict[str, int]:
    """Return a random CPU usage in millicores for each node, between `least` and `most` cores."""
    rng = Random(f"{seed}/background")
    return {f"node-{number}": round(1000 * rng.uniform(least, most)) for number in range(nodes)}


def simulate_background(cluster: Cluster, usage: Mapping[str, int]) -> None:
    """Make metrics.k8s.io report this usage for the nodes. Raises ClusterError."""
    run_kubectl(cluster, "apply", "-f", "-", text=json.dumps(_DEFINITION))
    definition = f"customresourcedefinition/{_DEFINITION['metadata']['name']}"
    run_kubectl(cluster, "wait", "--for=condition=Established", "--timeout=30s", definition)
    items = [
        {
            "apiVersion": _API_VERSION,
            "kind": "NodeMetrics",
            "metadata": {"name": name},
            "timestamp": "2026-01-01T00:00:00Z",
            "window": "20s",
            "usage": {"cpu": format_cpu(millicores), "memory": "1Gi"},
        }
        for name, millicores in usage.items()
    ]
    # Use `kubectl create`: `apply` would first read each object, and its cached discovery data may lack metrics.k8s.io.
    run_kubectl(cluster, "create", "-f", "-", text=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
