"""A namespace with a Karpenter NodePool of its own, and a record of what happens to its Pods and nodes."""

import json
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass

from sandberth.kube.api.paths import pod_path
from sandberth.kube.resources.objects import moment
from sandberth.kube.resources.poddecoding import convert_pod
from sandberth.kube.resources.pods import PodFacts
from sandberth.lab.cluster.kubectl import run_kubectl
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support.applying import an_image_spec
from tests.integration.support.harness import Object, Objects, wait_for
from tests.long.autoscaler.karpenter import NODE_CLAIMS, NODE_POOL_LABEL, NODE_SIZE, create_node_pool
from tests.support.occupancy import Occupancy
from tests.support.watching import watched


@dataclass(slots=True)
class Purchase:
    """The life of a NodeClaim, which is the time for which its node costs money."""

    began_at: float
    ended_at: float | None = None
    node_name: str = ""


class Fleet:
    """The Pods of the namespace `name`, and the nodes of the NodePool `name`. Times are monotonic."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.node_selector = {NODE_POOL_LABEL: name}
        self.purchases: dict[str, Purchase] = {}  # By the NodeClaim's name.
        self.running_at: dict[str, float] = {}  # By the Pod's name, like the three sets.
        self.succeeded: set[str] = set()
        self.evicted: set[str] = set()
        self.scheduled: set[str] = set()  # The Pods that were left to kube-scheduler.
        self.pods: dict[str, PodFacts] = {}
        self.occupancy = Occupancy(NODE_SIZE)
        self.max_watch_delay_seconds = 0.0  # Up to a second too high, as a Pod's times are whole seconds.

    def sandbox_spec(self, memory: str = "1Gi") -> Object:
        """Return a Sandbox of 4 CPUs. At the default overcommitment it requests one, so a node holds eight."""
        return an_image_spec("4", memory, placement={"nodeSelector": self.node_selector})

    def pod_spec(self) -> Object:
        """Return a plain Pod with the requests and limits that such a Sandbox's Pod gets."""
        resources = {"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "4", "memory": "1Gi"}}
        container = {"name": "main", "image": self.sandbox_spec()["image"], "resources": resources}
        return {"restartPolicy": "Never", "nodeSelector": self.node_selector, "containers": [container]}

    def node_claims(self) -> list[str]:
        """Return the names of the NodeClaims that exist now."""
        return [name for name, purchase in tuple(self.purchases.items()) if purchase.ended_at is None]

    def node_names(self) -> list[str]:
        return [each.node_name for each in tuple(self.purchases.values()) if each.node_name and each.ended_at is None]

    def node_seconds(self) -> float:
        return sum((each.ended_at or time.monotonic()) - each.began_at for each in tuple(self.purchases.values()))

    def observe_pod(self, body: Object, *, gone: bool) -> None:
        pod = convert_pod(body)
        self.occupancy.observe(pod, gone=gone)
        if gone:
            self.pods.pop(pod.name, None)
        else:
            self.pods[pod.name] = pod
        if pod.phase == "Running" and pod.name not in self.running_at:
            self.running_at[pod.name] = time.monotonic()
            delay_seconds = time.time() - moment(pod.started_at).timestamp()
            self.max_watch_delay_seconds = max(self.max_watch_delay_seconds, delay_seconds)
        if pod.phase == "Succeeded":
            self.succeeded.add(pod.name)
        elif pod.bound and (gone or pod.deleting):
            self.evicted.add(pod.name)
        if not pod.bound and body["spec"]["schedulerName"] == "default-scheduler":
            self.scheduled.add(pod.name)

    def observe_node_claim(self, body: Object, *, gone: bool) -> None:
        purchase = self.purchases.setdefault(body["metadata"]["name"], Purchase(time.monotonic()))
        purchase.node_name = body.get("status", {}).get("nodeName") or purchase.node_name
        if gone:
            purchase.ended_at = time.monotonic()


@contextmanager
def fleets_in(cluster: LocalCluster, objects: Objects) -> Iterator[Callable[[str], Fleet]]:
    """Yield a function that creates a fleet without nodes. One pair of watches records all of them."""
    fleets: dict[str, Fleet] = {}

    def create(name: str) -> Fleet:
        fleets[name] = Fleet(name)
        objects.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
        create_node_pool(cluster, name)
        wait_for(lambda: objects.get("ServiceAccount", "default", name), what="the default service account")
        return fleets[name]

    def on_pod(event: Object) -> None:
        fleets[event["object"]["metadata"]["namespace"]].observe_pod(event["object"], gone=event["type"] == "DELETED")

    def on_node_claim(event: Object) -> None:
        fleet = fleets[event["object"]["metadata"]["labels"][NODE_POOL_LABEL]]
        fleet.observe_node_claim(event["object"], gone=event["type"] == "DELETED")

    with _watched(cluster, pod_path(), on_pod), _watched(cluster, NODE_CLAIMS, on_node_claim):
        yield create


def _watched(cluster: LocalCluster, path: str, on_event: Callable[[Object], None]) -> AbstractContextManager[None]:
    version = json.loads(run_kubectl(cluster, "get", "--raw", path))["metadata"]["resourceVersion"]
    get = [str(cluster.kubectl), "--kubeconfig", str(cluster.kubeconfig), "get", "--raw"]
    return watched(get, path, version, on_event)
