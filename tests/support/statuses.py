"""Builds Pod statuses, and Sandboxes with a given status, for tests of the Sandbox reconciler."""

from sandberth.kube.resources.sandbox import Sandbox
from tests.support.recovery import recreating

DELETED = "2030-01-01T00:00:00Z"


def container(state, **fields):
    return [{"name": "sandbox", "state": state, **fields}]


def waits(reason, message="why"):
    return {"phase": "Pending", "containerStatuses": container({"waiting": {"reason": reason, "message": message}})}


RUNS = {"phase": "Running", "containerStatuses": container({"running": {}})}
CREATING = waits("ContainerCreating", "")


def a_sandbox(status=None, *, metadata=None, **spec):
    identity = {"name": "box", "namespace": "team", "uid": "box-uid", "resourceVersion": "1", "generation": 1}
    spec = recreating({"image": "busybox", "resources": {"cpu": "1", "memory": "1Gi"}} | spec)
    return Sandbox.from_object({"metadata": identity | (metadata or {}), "spec": spec, "status": status or {}})
