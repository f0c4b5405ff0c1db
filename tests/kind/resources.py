"""Helpers that read a node's free capacity with kubectl, and build Pods that use it up."""

from collections.abc import Mapping, Sequence
from typing import Any

from sandberth.core.quantity import cpu_millicores, whole_bytes
from sandberth.core.resources import Resources
from sandberth.kube import names
from tests.kind.driver import IMAGE, SLEEPING, ClusterDriver, Object
from tests.support.recovery import recreating

# This toleration lets a Pod run on the control-plane node.
TOLERANT = {"tolerations": [{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}]}


def a_container(
    name: str = "main", requests: Mapping[str, Any] | None = None, command: Sequence[str] = SLEEPING, **fields: Any
) -> Object:
    """Return a container that runs until it gets SIGTERM."""
    resources = {"resources": {"requests": dict(requests)}} if requests else {}
    return {"name": name, "image": IMAGE, "imagePullPolicy": "Never", "command": list(command), **resources, **fields}


def a_templated_sandbox(name: str, *containers: Object, fields: Mapping[str, Any] | None = None, **spec: Any) -> Object:
    """Return a Sandbox with a podTemplate. `fields` extend the Pod spec, and `spec` extends the Sandbox's spec."""
    pod_spec = {"containers": list(containers or [a_container()]), **(fields or {})}
    body = recreating({"podTemplate": {"spec": pod_spec}, **spec})
    return {"apiVersion": names.API_VERSION, "kind": names.SANDBOX_KIND, "metadata": {"name": name}, "spec": body}


def a_pod(name: str, node: str, *containers: Object, **fields: Any) -> Object:
    """Return a plain Pod that is bound to a node."""
    spec = {"nodeName": node, "containers": list(containers or [a_container()]), **fields}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def a_deployment(name: str, node: str, replicas: int, requests: Mapping[str, Any]) -> Object:
    """Return a Deployment whose Pods kube-scheduler binds to this node."""
    labels = {"app": name}
    spec = {"nodeSelector": {"kubernetes.io/hostname": node}, "containers": [a_container(requests=requests)]}
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": name},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": spec},
        },
    }


def described(cluster: ClusterDriver, node: str) -> Resources:
    """Return a node's total resource requests, as `kubectl describe node` shows them."""
    text = cluster.kubectl("describe", "node", node).stdout.partition("Allocated resources:")[2]
    rows = {words[0]: words[1] for words in map(str.split, text.splitlines()) if len(words) > 1}
    return Resources(cpu_millicores(rows["cpu"]), whole_bytes(rows["memory"]))


def allocatable(cluster: ClusterDriver, node: str) -> Resources:
    """Return a node's allocatable CPU and memory."""
    found = cluster.get("Node", node)
    assert found is not None
    amounts = found["status"]["allocatable"]
    return Resources(cpu_millicores(amounts["cpu"]), whole_bytes(amounts["memory"]))


def free(cluster: ClusterDriver, node: str) -> Resources:
    """Return a node's allocatable resources minus the requests of its Pods."""
    return allocatable(cluster, node) - described(cluster, node)


def pods_of_kubelet(cluster: ClusterDriver, node: str, endpoint: str = "pods") -> list[Object]:
    """Return the Pods that a node's kubelet lists, which may differ from those in the API server."""
    pods: list[Object] = cluster.read(f"/api/v1/nodes/{node}/proxy/{endpoint}")["items"] or []
    return pods


def wait_until_quiet(cluster: ClusterDriver, namespace: str, node: str = "") -> None:
    """Wait until the Pods of other tests are gone from one node or all, so that free capacity stays constant.

    This includes terminating Pods of any namespace, such as old operator replicas after a rollout.
    The kubelets are checked too, because they keep a Pod for some seconds after the API server has deleted it.
    """
    nodes = [node] if node else [cluster.control_plane, *cluster.workers]

    def remaining() -> list[str]:
        pods = [pod for pod in cluster.list("Pod") if pod["spec"].get("nodeName") in nodes]
        pods += [pod for each in nodes for pod in pods_of_kubelet(cluster, each)]
        pods += [pod for each in nodes for pod in pods_of_kubelet(cluster, each, "runningpods/")]
        others = (pod["metadata"] for pod in pods if pod["metadata"]["namespace"] != namespace)
        return [each["name"] for each in others if each["namespace"].startswith("t-") or "deletionTimestamp" in each]

    cluster.wait(lambda: not remaining(), "the Pods of other tests are gone", 180)


def settled(cluster: ClusterDriver, node: str) -> Resources:
    """Return a node's free resources once two readings agree, because a Pod that just ended may still count."""
    seen: list[Resources] = []

    def is_settled() -> bool:
        seen.append(free(cluster, node))
        return len(seen) > 1 and seen[-1] == seen[-2]

    cluster.wait(is_settled, f"the requests on {node} are stable", 60)
    return seen[-1]


def condition_of(thing: Object, kind: str) -> Object:
    """Return an object's condition of the given type, or an empty dictionary if there is none."""
    conditions: list[Object] = thing.get("status", {}).get("conditions", [])
    return next((each for each in conditions if each["type"] == kind), {})
