"""Unreachable nodes: their Pods count as alive, and their Sandboxes report NodeUnreachable."""

from collections.abc import Iterator

import pytest

from sandberth.cluster.local import LocalCluster
from sandberth.kube.names import Phase
from tests.integration.bed import AuditLog, Object, Objects, OperatorProgram, wait_for
from tests.integration.berths import PENDING, Berths, berths_in, condition
from tests.integration.boxes import Boxes, plays, ready_pod
from tests.integration.history import History

pytestmark = pytest.mark.integration

FLAPS = 4
STUCK = plays(terminate_after="1h")  # A dead kubelet never confirms that its Pod has terminated.


@pytest.fixture
def boxes(objects: Objects, home: str, operator: OperatorProgram) -> Boxes:
    return Boxes(objects, home)


@pytest.fixture
def berths(cluster: LocalCluster, objects: Objects, home: str, operator: OperatorProgram) -> Iterator[Berths]:
    with berths_in(cluster, objects, home, operator) as berths:
        yield berths


@pytest.fixture
def stuck(boxes: Boxes, berths: Berths, objects: Objects) -> Iterator[str]:
    """An unreachable node that holds the Sandbox `box`, whose Pod never finishes terminating. A second node is free."""
    node = berths.add_node()
    berths.apply("box", preferring(node), annotations=STUCK)
    ready_pod(boxes)
    berths.add_node()
    goes(objects, node, "Unknown")
    boxes.has_reason("Ready", "NodeUnreachable")
    yield node
    boxes.delete()  # Delete the Sandbox first, because a replacement Pod would take an hour to terminate.
    force_delete(boxes)


def preferring(node: str, **spec: object) -> Object:
    size = {"cpu": "100m", "memory": "64Mi"}
    return {"image": "busybox", "resources": size, "placement": {"preferredNode": node}, **spec}


def goes(objects: Objects, node: str, ready: str) -> None:
    """Set a node's Ready condition to this status, and wait until the Node shows it."""
    annotations = plays(ready=ready) if ready != "True" else dict.fromkeys(plays(ready=""))
    objects.patch("Node", node, {"metadata": {"annotations": annotations}})

    def says() -> bool:
        return bool(condition((objects.get("Node", node) or {})["status"], "Ready")["status"] == ready)

    wait_for(says, what=f"{node} is Ready={ready}")


def uid_of(pod: Object | None) -> str | None:
    return None if pod is None else str(pod["metadata"]["uid"])


def force_delete(boxes: Boxes) -> None:
    boxes.delete_pod(gracePeriodSeconds=0)


def written(audit: AuditLog, since: int, namespace: str) -> list[tuple[str, str]]:
    """Return the verb and Pod name of each operator write to the Pods of a namespace."""
    writes = audit.writes(since)
    return [(w.verb, w.name) for w in writes if w.resource == "pods" and w.namespace == namespace]


@pytest.mark.parametrize("recovery", ["Recreate", "Never"])
@pytest.mark.parametrize("ready", ["False", "Unknown"])
def test_node_with_flapping_readiness_causes_no_pod_to_be_deleted_or_replaced(
    boxes: Boxes, berths: Berths, audit: AuditLog, ready: str, recovery: str
) -> None:
    node = berths.add_node()
    berths.apply("runs", preferring(node, recovery=recovery))
    berths.apply("starts", preferring(node, recovery=recovery), annotations=PENDING)
    boxes.has_phase("Running", "runs")
    boxes.has_phase("Starting", "starts")
    berths.add_node()
    before, since = {name: uid_of(boxes.pod(name)) for name in ("runs", "starts")}, audit.position()

    for _ in range(FLAPS):
        goes(boxes.objects, node, ready)
        for name in before:
            assert boxes.has_reason("Ready", "NodeUnreachable", name)["status"] == "False"
        goes(boxes.objects, node, "True")
        boxes.has_reason("Ready", "PodReady", "runs")
        boxes.has_reason("Ready", "Starting", "starts")

    assert {name: uid_of(boxes.pod(name)) for name in before} == before
    assert written(audit, since, boxes.namespace) == []
    assert [boxes.status(name)["phase"] for name in before] == [Phase.RUNNING, Phase.STARTING]
    assert [boxes.status(name)["placement"]["attempt"] for name in before] == [1, 1]


def test_sandbox_reports_node_unreachable_when_node_readiness_becomes_unknown(
    boxes: Boxes, berths: Berths, objects: Objects, history: History
) -> None:
    node = berths.add_node()
    berths.apply("box", preferring(node))
    ready_pod(boxes)

    goes(objects, node, "Unknown")

    history.said("Ready", "NodeUnreachable", f"node {node} is not ready; the Pod counts as alive", seconds=20)


def test_pod_stuck_terminating_on_a_dead_node_is_replaced_only_after_a_force_delete(
    boxes: Boxes, berths: Berths, audit: AuditLog, stuck: str
) -> None:
    since, pod = audit.position(), boxes.pod()

    boxes.delete_pod()

    boxes.has_phase("Terminating")
    assert boxes.reason("Ready") == "NodeUnreachable"
    berths.apply("later")  # This shows that the operator is running and avoids the dead node.
    assert boxes.has_phase("Running", "later")["nodeName"] != stuck
    assert uid_of(boxes.pod()) == uid_of(pod)
    assert boxes.status()["nodeName"] == stuck
    assert ("delete", "box") not in written(audit, since, boxes.namespace)

    force_delete(boxes)

    status = boxes.has_phase("Running")
    assert status["nodeName"] != stuck
    assert status["placement"]["attempt"] == 2


def test_pod_stuck_terminating_on_a_dead_node_is_replaced_after_the_node_recovers(
    boxes: Boxes, objects: Objects, stuck: str
) -> None:
    boxes.delete_pod()
    boxes.has_phase("Terminating")
    pod = boxes.pod()

    goes(objects, stuck, "True")
    boxes.has_reason("Ready", "PodLost")
    boxes.objects.patch("Pod", "box", {"metadata": {"annotations": plays(terminate_after="50ms")}}, boxes.namespace)

    assert uid_of(boxes.has_new_pod(uid_of(pod) or "", seconds=30)) != uid_of(pod)
    assert boxes.has_phase("Running")["placement"]["attempt"] == 2


def test_sandbox_recreated_with_the_same_name_waits_for_the_old_pod_on_a_dead_node(
    boxes: Boxes, history: History, stuck: str
) -> None:
    pod = boxes.pod()

    boxes.delete()
    wait_for(lambda: boxes.sandbox() is None, what="the Sandbox is gone")
    wait_for(lambda: (boxes.pod() or {})["metadata"].get("deletionTimestamp"), what="its Pod is told to end")
    boxes.apply()

    history.said("Placed", "PodNameTaken", str(uid_of(pod)), seconds=20)
    assert boxes.status()["phase"] == Phase.PENDING
    force_delete(boxes)
    boxes.has_phase("Running")
    assert uid_of(boxes.pod()) != uid_of(pod)


def test_pod_on_a_deleted_dead_node_is_reported_as_lost_but_not_force_deleted(
    boxes: Boxes, objects: Objects, history: History, stuck: str
) -> None:
    pod = boxes.pod()

    objects.delete("Node", stuck)

    history.said("Ready", "PodLost", f"node {stuck} is gone", seconds=20)
    boxes.has_phase(Phase.TERMINATING)
    assert uid_of(boxes.pod()) == uid_of(pod)
    force_delete(boxes)
    assert boxes.has_phase("Running")["nodeName"] != stuck
