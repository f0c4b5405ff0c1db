"""Nodes that belong to one test, and Sandboxes that can only be placed on those nodes."""

import itertools
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any

from kubernetes.dynamic.exceptions import NotFoundError

from sandberth.kube import names
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support.applying import a_template_spec, an_image_spec
from tests.integration.support.harness import AuditLog, Object, Objects, OperatorProgram, wait_for
from tests.support.exposition import value_of
from tests.support.recovery import recreating

# While Pods keep changing, `status.view` of a NodeCapacity lags by up to a minute.
VIEW_SECONDS = 75
LABEL = "example.com/node-group"
PENDING = {"kwok.sandberth.test/pending": "true"}
_NUMBERS = itertools.count(1)


def slow_creates(operator: OperatorProgram) -> float:
    """Return how many Pod creates took over a second. Each one that exceeds 1.5 s costs an extra status write."""
    text = operator.metrics()
    creates = {"verb": "create", "resource": "pods"}
    name = "sandberth_api_request_seconds"
    return (value_of(text, f"{name}_count", **creates) or 0) - (
        value_of(text, f"{name}_bucket", **creates, le="1.0") or 0
    )


class NodeGroup:
    """A group of nodes that share a unique label, and the Sandboxes that select this label."""

    def __init__(self, cluster: LocalCluster, objects: Objects, namespace: str, operator: OperatorProgram) -> None:
        self.name = f"b{next(_NUMBERS)}"
        self.selector = {LABEL: self.name}
        self.nodes: list[str] = []
        self._indexes = itertools.count()
        self.namespace = namespace
        self._cluster = cluster
        self._objects = objects
        self._operator = operator

    # --- nodes ---

    def add_node(
        self,
        *,
        cpu: str = "4",
        memory: str = "16Gi",
        pods: int = 110,
        labels: Mapping[str, str] | None = None,
        taints: Sequence[Mapping[str, str]] = (),
        extended: Mapping[str, str] | None = None,
    ) -> str:
        """Add a node, wait until it has a NodeCapacity and is schedulable, and return its name.

        A node with taints or without CPU never becomes schedulable, so only its NodeCapacity is awaited.
        """
        name = f"{self.name}-{next(self._indexes)}"
        self.nodes.append(name)
        own = self.selector | dict(labels or {})
        self._cluster.add_node(name, cpu=cpu, memory=memory, pods=pods, labels=own, taints=taints, extended=extended)
        wait_for(lambda: self.capacity(name), what=f"the NodeCapacity of {name}")
        if not taints and cpu != "0":
            self.wait_for_metric("schedulable", {name: 1})
        return name

    def add_nodes(self, count: int, **size: Any) -> list[str]:
        with ThreadPoolExecutor(count) as threads:
            return [future.result() for future in [threads.submit(self.add_node, **size) for _ in range(count)]]

    def recreate_node(self, name: str, *, cpu: str = "4", memory: str = "16Gi") -> None:
        """Delete a node, and add a new node with the same name.

        kwok ignores a Pod's events while it sees no Lease for the node, and the old Lease is deleted with the old Node.
        So each Pod gets another event when the new Lease exists.
        """
        self._objects.delete("Node", name)
        self._cluster.add_node(name, cpu=cpu, memory=memory, pods=110, labels=self.selector)
        uid = self.node(name)["metadata"]["uid"]
        wait_for(lambda: uid in str(self._objects.get("Lease", name, "kube-node-lease")), 60, "the new Node's Lease")
        touch = {"metadata": {"annotations": {LABEL: uid}}}
        for pod in self._objects.list("Pod", self.namespace, field_selector=f"spec.nodeName={name}"):
            with suppress(NotFoundError):
                self._objects.patch("Pod", pod["metadata"]["name"], touch, self.namespace)

    def node(self, name: str) -> Object:
        node = self._objects.get("Node", name)
        assert node is not None
        return node

    def capacity(self, name: str) -> Object | None:
        """Return the NodeCapacity that the current Node of this name owns, or None if there is none."""
        node = self._objects.get("Node", name)
        capacity = self._objects.get(names.NODECAPACITY_KIND, name)
        if node is None or capacity is None:
            return None
        owners = [owner["uid"] for owner in capacity["metadata"]["ownerReferences"]]
        return capacity if owners == [node["metadata"]["uid"]] else None

    def view(self, name: str) -> Object:
        """Return `status.view` of a node's NodeCapacity, or an empty dict if the operator has not written it yet."""
        status = (self.capacity(name) or {}).get("status") or {}
        view: Object = status.get("view") or {}
        return view

    def set_node(self, name: str, **spec: Any) -> None:
        """Patch a Node's spec: `unschedulable` cordons it, `taints` replaces the taints."""
        self._objects.patch("Node", name, {"spec": spec})

    def set_capacity(self, name: str, **spec: Any) -> None:
        """Patch a NodeCapacity's spec; None removes a setting."""
        self._objects.patch(names.NODECAPACITY_KIND, name, {"spec": spec})

    def wait_unschedulable(self, name: str) -> None:
        """Wait until the operator treats a node as unschedulable, and says so in the NodeCapacity.

        Sandboxes and Nodes have separate watches, so a Sandbox that is created earlier could still be placed there.
        """
        self.wait_for_metric("schedulable", {name: 0})
        wait_for(
            lambda: condition((self.capacity(name) or {}).get("status") or {}, "Schedulable").get("status") == "False",
            VIEW_SECONDS,
            f"{name} is unschedulable",
        )

    def disable(self, name: str, **spec: Any) -> None:
        """Apply a NodeCapacity patch that makes the node unschedulable, and wait until the operator has seen it."""
        self.set_capacity(name, **spec)
        self.wait_unschedulable(name)

    def limit(self, name: str, **spec: Any) -> None:
        """Patch a NodeCapacity and wait until the operator has seen it, so that no placement uses the old settings."""
        self.disable(name, unschedulable=True, **spec)
        self.set_capacity(name, unschedulable=None)

    def wait_for_metric(self, figure: str, values: Mapping[str, float]) -> None:
        """Wait until the metric `sandberth_node_<figure>` has the given value for each node."""
        metric = f"sandberth_node_{figure}"

        def counts() -> bool:
            text = self._operator.metrics()
            return all(value_of(text, metric, node=node) == value for node, value in values.items())

        wait_for(counts, what=f"{metric} is {values}")

    def delete_nodes(self) -> None:
        """Delete the nodes and wait until the operator has noticed, so that the next test cannot be placed on them."""
        for node in self.nodes:
            self._objects.delete("Node", node)
        if self._operator.process is not None and self._operator.process.poll() is None:
            label = f'node="{self.name}-'
            wait_for(
                lambda: label not in self._operator.metrics(), what=f"the nodes {self.name}-* are gone from the metrics"
            )

    # --- Sandboxes and Pods ---

    def apply(self, name: str, spec: Object | None = None, **metadata: Any) -> Object:
        """Create a Sandbox that selects these nodes. By default it runs an image with 1 CPU and 1Gi."""
        spec = recreating(an_image_spec() if spec is None else spec)
        placement = spec.get("placement", {})
        selector = self.selector | placement.get("nodeSelector", {})
        return self._objects.create(
            {
                "apiVersion": names.API_VERSION,
                "kind": names.SANDBOX_KIND,
                "metadata": {"name": name, "namespace": self.namespace, **metadata},
                "spec": {**spec, "placement": {**placement, "nodeSelector": selector}},
            }
        )

    def patch_spec(self, name: str, **spec: Any) -> None:
        self._objects.patch(names.SANDBOX_KIND, name, {"spec": spec}, self.namespace)

    def foreign_pod(self, name: str, node: str, requests: Mapping[str, str], **container: Any) -> Object:
        """Create a Pod that belongs to no Sandbox on the given node."""
        return self._objects.create(
            {
                "apiVersion": "v1",
                "kind": "Pod",
                "metadata": {"name": name, "namespace": self.namespace},
                "spec": {
                    "nodeName": node,
                    "containers": [
                        {"name": "main", "image": "busybox", "resources": {"requests": dict(requests)}, **container}
                    ],
                },
            }
        )

    def delete(self, name: str, kind: str = names.SANDBOX_KIND) -> None:
        self._objects.delete(kind, name, self.namespace)

    def status(self, name: str) -> Object:
        sandbox = self._objects.get(names.SANDBOX_KIND, name, self.namespace)
        assert sandbox is not None
        result: Object = sandbox.get("status") or {}
        return result

    def pod(self, name: str) -> Object:
        pod = self._objects.get("Pod", name, self.namespace)
        assert pod is not None, self.status(name)
        return pod

    def container_resources(self, name: str) -> Object:
        resources: Object = self.pod(name)["spec"]["containers"][0]["resources"]
        return resources

    def running(self, *names_of_sandboxes: str, seconds: float = 20) -> Object:
        """Wait until the Sandboxes run; return the status of the last."""
        for name in names_of_sandboxes:
            wait_for(lambda name=name: self.status(name).get("phase") == "Running", seconds, f"{name} runs")
        return self.status(names_of_sandboxes[-1])

    def placed(self, name: str) -> Object:
        """Wait until a Sandbox has a node; return its status."""
        wait_for(lambda: self.status(name).get("nodeName"), what=f"{name} has a node")
        return self.status(name)

    def refused(self, name: str, reason: str = "NoEligibleNode", text: str = "") -> str:
        """Wait until a Sandbox is Pending for this reason with this text in its message; return the message."""

        def message() -> str:
            placed = condition(self.status(name), "Placed")
            matches = placed.get("reason") == reason and text in placed["message"]
            return str(placed["message"]) if matches and placed["status"] == "False" else ""

        result = wait_for(message, what=f"{name} waits: {reason} {text}")
        assert self.status(name)["phase"] == "Pending"
        return result

    def nodes_of(self, *, phases: Sequence[str] = ("Pending", "Running")) -> Counter[str]:
        """Return how many Pods of this namespace each node holds."""
        pods = self._objects.list("Pod", self.namespace)
        return Counter(pod["spec"]["nodeName"] for pod in pods if pod["status"]["phase"] in phases)

    def phases(self) -> Counter[str]:
        sandboxes = self._objects.list(names.SANDBOX_KIND, self.namespace)
        return Counter((sandbox.get("status") or {}).get("phase", "") for sandbox in sandboxes)

    def clear(self) -> None:
        """Delete every pool, Sandbox and Pod in the namespace, and wait until no Pod is left."""
        for kind in (names.SANDBOXPOOL_KIND, names.SANDBOX_KIND, "Pod"):
            self._objects.delete_all(kind, self.namespace)
        wait_for(lambda: not self._objects.list("Pod", self.namespace), 30, "no Pod is left")


def a_sized_template(
    requests: Mapping[str, str] | None = None, limits: Mapping[str, str] | None = None, **pod_fields: Any
) -> Object:
    resources = {"requests": dict(requests or {}), "limits": dict(limits or {})}
    container = {"name": "main", "image": "busybox", "resources": resources}
    return a_template_spec(**{"containers": [container], **pod_fields})


def condition(status: Object, kind: str) -> Object:
    found: Object = next((item for item in status.get("conditions", ()) if item["type"] == kind), {})
    return found


def pod_creates(audit: AuditLog, namespace: str, since: int) -> list[int]:
    """Return the HTTP status codes of the operator's Pod creates in a namespace."""
    writes = audit.writes(since)
    return [w.code for w in writes if (w.verb, w.resource, w.namespace) == ("create", "pods", namespace)]


@contextmanager
def node_group_in(
    cluster: LocalCluster, objects: Objects, namespace: str, operator: OperatorProgram
) -> Iterator[NodeGroup]:
    """Yield an empty group of nodes, and delete its nodes, Sandboxes and Pods afterwards."""
    node_group = NodeGroup(cluster, objects, namespace, operator)
    try:
        yield node_group
    finally:
        node_group.clear()
        node_group.delete_nodes()
