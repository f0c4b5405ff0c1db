"""Helpers that play kube-scheduler for a Sandbox whose Pod it has to bind."""

from typing import Any

from sandberth.kube.names import NODE_NAME_ANNOTATION
from tests.long.prove.sums import verify_sums
from tests.support.recovery import recreating
from tests.unit.fake_api import Harness, Object

CLAIM = {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}
SIZE = {"requests": {"cpu": "1", "memory": "1Gi"}}
UNBOUND_CLAIMS = "0/2 nodes are available: pod has unbound immediate PersistentVolumeClaims"
ANTI_AFFINITY = "0/2 nodes are available: 1 node(s) didn't match pod anti-affinity rules"


def apply(harness: Harness, volume: Object = CLAIM, **fields: Any) -> str:
    containers = [{"name": "main", "image": "busybox", "resources": SIZE}]
    spec = recreating({"podTemplate": {"spec": {"containers": containers, "volumes": [volume]}}, **fields})
    harness.put_sandbox(
        {"metadata": {"name": "box", "namespace": "team", "uid": "uid-box", "generation": 1}, "spec": spec}
    )
    return "uid-box"


def held(harness: Harness) -> dict[str, int]:
    """Return the CPU that is held on each node, omitting nodes where none is held."""
    accounts = {account.node_name: account.held_cpu for account in harness.state.ledger.accounts()}
    verify_sums(harness.state.ledger)
    return {name: cpu for name, cpu in accounts.items() if cpu}


def placed(harness: Harness) -> Object:
    conditions: list[Object] = harness.status()["conditions"]
    return next(item for item in conditions if item["type"] == "Placed")


def chosen(harness: Harness) -> str:
    return str(harness.pod()["metadata"]["annotations"][NODE_NAME_ANNOTATION])


def mark_unschedulable(harness, message=UNBOUND_CLAIMS, **status):
    condition = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message}
    harness.set_pod_status(conditions=[condition], **status)


async def refuse(harness, uid, message=ANTI_AFFINITY, **status):
    """Let kube-scheduler refuse the Pod's node, without any time passing. Return whether the Pod is replaced."""
    harness.api.calls.clear()
    mark_unschedulable(harness, message, **status)
    await harness.step(uid, times=2)
    if "delete" not in harness.api.verbs():
        return False
    harness.remove_pod()
    await harness.step(uid)
    return True


def bind(harness: Harness, node_name: str) -> None:
    harness.pod()["spec"]["nodeName"] = node_name
    harness.set_pod_status(conditions=[{"type": "PodScheduled", "status": "True"}])


async def give_up(harness: Harness, uid: str) -> None:
    """Simulate that kube-scheduler cannot bind the Pod within the time limit, and then remove the Pod."""
    mark_unschedulable(harness)
    await harness.step(uid)
    harness.now_s += 30.1
    await harness.step(uid, times=2)
    harness.remove_pod()
