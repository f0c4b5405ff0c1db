"""Helpers for the reporter tests, which create Nodes, NodeCapacities and Pods and wait for reports."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from kubernetes.client.exceptions import ApiException
from kubernetes.dynamic.exceptions import NotFoundError

from sandberth.kube import names
from sandberth.kube.resources.nodecapacity import StoredReport
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support.harness import Objects, wait_for

TAINT = {"key": "test/reporter", "value": "only", "effect": "NoSchedule"}


class ReporterSetup:
    """Sets up objects for the reporter tests, as the cluster's administrator."""

    def __init__(self, cluster: LocalCluster, objects: Objects) -> None:
        self._cluster = cluster
        self.objects = objects

    def node_uid(self, name: str) -> str:
        return uid_of(self.objects.get("Node", name))

    def ensure_capacity(self, name: str) -> str:
        """Create the NodeCapacity of the current Node unless the operator already has, and return its UID."""
        owner = {"apiVersion": "v1", "kind": "Node", "name": name, "uid": self.node_uid(name)}
        metadata = {"name": name, "ownerReferences": [owner]}

        def owned() -> str | None:
            found = self.objects.get(names.NODECAPACITY_KIND, name)
            if found is None:
                with suppress(ApiException):  # The operator may have created the NodeCapacity first.
                    self.objects.create(
                        {"apiVersion": names.API_VERSION, "kind": names.NODECAPACITY_KIND, "metadata": metadata}
                    )
                return None
            return uid_of(found) if found["metadata"]["ownerReferences"][0]["uid"] == owner["uid"] else None

        return wait_for(owned, what=f"the NodeCapacity of {name}") or ""

    def remove_capacity(self, name: str) -> None:
        self.objects.delete(names.NODECAPACITY_KIND, name)

    def report_when(self, name: str, claim: Callable[[StoredReport], bool], what: str = "") -> StoredReport:
        def wanted() -> StoredReport | None:
            found = self.objects.get(names.NODECAPACITY_KIND, name)
            body = (found or {}).get("status", {}).get("report")
            report = StoredReport.model_validate(body) if body else None
            return report if report is not None and claim(report) else None

        report = wait_for(wanted, 40, what or f"a report of {name}")
        assert report is not None
        return report

    def add_node(self, name: str) -> str:
        self._cluster.add_node(name, taints=[TAINT])
        return self.node_uid(name)

    def add_pod(
        self, namespace: str, name: str, node: str, cpu: str, *, owner_uid: str = "", nominal: str = ""
    ) -> None:
        """Create a Pod on a node. With `owner_uid` it belongs to a Sandbox of `nominal` CPU and 1Gi."""
        metadata: dict[str, Any] = {"name": name, "namespace": namespace}
        if owner_uid:
            owner = {"apiVersion": names.API_VERSION, "kind": names.SANDBOX_KIND, "name": name, "uid": owner_uid}
            metadata |= {
                "labels": {names.ATTEMPT_LABEL: f"{owner_uid}.1"},
                "annotations": {names.NOMINAL_CPU_ANNOTATION: nominal, names.NOMINAL_MEMORY_ANNOTATION: "1Gi"},
                "ownerReferences": [{**owner, "controller": True}],
            }
        amounts = {"requests": {"cpu": cpu, "memory": "1Gi"}}
        container = {"name": "main", "image": "busybox:1.36", "resources": amounts}
        spec = {"nodeName": node, "containers": [container], "automountServiceAccountToken": False}
        self.objects.create({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})

    def add_sandbox(self, namespace: str, name: str) -> str:
        """Create a Sandbox that matches no node, so that the test can create its Pod itself. Return its UID."""
        spec = {
            "image": "busybox:1.36",
            "resources": {"cpu": "1", "memory": "1Gi"},
            "placement": {"nodeSelector": {"test/nowhere": "true"}},
            "recovery": "Never",
        }
        metadata = {"name": name, "namespace": namespace}
        body = {"apiVersion": names.API_VERSION, "kind": names.SANDBOX_KIND, "metadata": metadata, "spec": spec}
        return uid_of(self.objects.create(body))


def remove_reports(objects):
    """Remove every node's report. An operator that has seen them must be restarted too, as it keeps their usage.

    Otherwise the nodes that a later test adds would be the only ones without a report, and get a penalty.
    """
    for capacity in objects.list(names.NODECAPACITY_KIND):
        with suppress(NotFoundError):
            no_report = {"status": {"report": None}}
            objects.patch(names.NODECAPACITY_KIND, capacity["metadata"]["name"], no_report, status=True)


def uid_of(item: dict[str, Any] | None) -> str:
    assert item is not None
    return str(item["metadata"]["uid"])
