"""Plays kubelets that fail to start Pods, which kwok cannot do for one node alone."""

from collections import Counter
from contextlib import contextmanager, suppress

from kubernetes.dynamic.exceptions import NotFoundError

from tests.integration.support.containers import ended, waiting
from tests.integration.support.node_group import PENDING
from tests.support.watching import watched


class Kubelets:
    """Starts each Pod with the annotation PENDING, unless `fault_of(pod)` returns how it fails instead.

    A fault is StartError, FailedCreatePodSandBox or the reason why a container waits. `pods` counts them by node.
    """

    def __init__(self, objects, fault_of):
        self.fault_of = fault_of
        self.pods = Counter()
        self.by_name = Counter()
        self._objects = objects
        self._seen = set()

    def handle(self, event):
        pod = event["object"]
        metadata = pod["metadata"]
        node = pod["spec"].get("nodeName")
        if node and metadata["uid"] not in self._seen and PENDING.items() <= metadata.get("annotations", {}).items():
            self._seen.add(metadata["uid"])
            self.pods[node] += 1
            self.by_name[metadata["name"]] += 1
            with suppress(NotFoundError):
                self._play(pod, self.fault_of(pod))

    def _play(self, pod, fault):
        name = pod["metadata"]["name"]
        namespace = pod["metadata"]["namespace"]
        container = pod["spec"]["containers"][0]["name"]
        if fault is None:
            self._objects.patch("Pod", name, {"metadata": {"annotations": dict.fromkeys(PENDING)}}, namespace)
        elif fault == "FailedCreatePodSandBox":
            about = {"kind": "Pod", "namespace": namespace, "name": name, "uid": pod["metadata"]["uid"]}
            event = {"apiVersion": "v1", "kind": "Event", "metadata": {"name": about["uid"], "namespace": namespace}}
            event["count"] = 2  # Once could be a hiccup.
            self._objects.create(event | {"involvedObject": about, "reason": fault, "source": {"component": "kubelet"}})
        else:
            is_final = fault == "StartError"
            state = ended(128, fault, container) if is_final else waiting(fault, "not found", container)
            status = {"phase": "Failed" if is_final else "Pending", "containerStatuses": [state]}
            self._objects.patch("Pod", name, {"status": status}, namespace, status=True)


@contextmanager
def kubelets(cluster, objects, namespace, fault_of):
    """Play the kubelets for the Pods of a namespace."""
    get = [str(cluster.kubectl), "--kubeconfig", str(cluster.kubeconfig), "get", "--raw"]
    played = Kubelets(objects, fault_of)
    with watched(get, f"/api/v1/namespaces/{namespace}/pods", "0", played.handle):
        yield played
