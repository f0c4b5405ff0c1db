"""Helpers that create a SandboxPool and wait for its status."""

from sandberth.kube import names
from tests.integration.support.applying import an_image_spec
from tests.integration.support.harness import wait_for
from tests.integration.support.node_group import condition

SMALL = an_image_spec("100m", "64Mi")  # SMALL is the spec that `Sandboxes.apply` uses by default.


def pool_body(namespace, template=SMALL, *, metadata=None, **spec):
    return {
        "apiVersion": names.API_VERSION,
        "kind": names.SANDBOXPOOL_KIND,
        "metadata": {"name": "pool", "namespace": namespace},
        "spec": {"template": {"metadata": metadata or {}, "spec": template}, **spec},
    }


class Pool:
    def __init__(self, objects, namespace, template=SMALL, **spec):
        self._objects = objects
        self._namespace = namespace
        objects.create(pool_body(namespace, template, **spec))

    def patch(self, **spec):
        self._objects.patch(names.SANDBOXPOOL_KIND, "pool", {"spec": spec}, self._namespace)

    def status(self):
        """Return the status merged with its Ready condition, or an empty dict if it describes an older generation."""
        pool = self._objects.get(names.SANDBOXPOOL_KIND, "pool", self._namespace)
        status = pool.get("status", {})
        is_current = status.get("observedGeneration") == pool["metadata"]["generation"]
        return status | condition(status, "Ready") if is_current else {}

    def shows(self, **wanted):
        wait_for(lambda: wanted.items() <= self.status().items(), 40, lambda: f"{wanted} in {self.status()}")
        return self

    def full(self):
        return self.shows(reason="Full")

    def pods(self):
        """Return the unclaimed Pods by name."""
        pods = self._objects.list("Pod", self._namespace, label_selector=names.WARM_LABEL)
        return {pod["metadata"]["name"]: pod for pod in pods if "deletionTimestamp" not in pod["metadata"]}


def pods_of(sandboxes, name="box"):
    pods = sandboxes.objects.list("Pod", sandboxes.namespace)
    return [pod for pod in pods if pod["metadata"]["ownerReferences"][0]["name"] == name]


def settled_pod(sandboxes, name="box"):
    """Wait until a Sandbox is Ready in the one Pod that it owns; return that Pod."""

    def pod():
        status = sandboxes.status(name)
        pods = pods_of(sandboxes, name)
        is_ready = condition(status, "Ready").get("status") == "True"
        runs = is_ready and [each["metadata"]["name"] for each in pods] == [status["podName"]]
        return runs and pods[0]

    return wait_for(pod, 40, lambda: f"{name} runs in its Pod: {sandboxes.status(name)}")
