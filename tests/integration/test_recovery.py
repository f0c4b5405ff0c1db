"""What becomes of a Sandbox whose Pod is lost, refused by its node, or fails before it runs."""

import time
from collections.abc import Iterator

import pytest

from sandberth.cluster.local import LocalCluster
from sandberth.kube import names
from tests.exposition import value_of
from tests.integration.bed import AuditLog, Object, Objects, OperatorProgram, wait_for
from tests.integration.berths import Berths, berths_in, condition, pod_creates
from tests.integration.boxes import Boxes, attempt_of, plays, ready_pod, views_are_the_pods

pytestmark = pytest.mark.integration

WHOLE_NODE = {"requests": {"cpu": "4", "memory": "16Gi"}}
EVICTED = {"phase": "Failed", "reason": "Evicted", "message": "The node was low on resource: memory."}


@pytest.fixture
def boxes(objects: Objects, home: str, operator: OperatorProgram) -> Boxes:
    return Boxes(objects, home)


@pytest.fixture
def berths(cluster: LocalCluster, objects: Objects, home: str, operator: OperatorProgram) -> Iterator[Berths]:
    with berths_in(cluster, objects, home, operator) as berths:
        yield berths


def uid_of(item: Object | None) -> str:
    return str((item or {}).get("metadata", {}).get("uid", ""))


def test_manually_deleted_pod_is_replaced_with_the_next_attempt_number(boxes: Boxes) -> None:
    boxes.apply()
    first = ready_pod(boxes)

    boxes.delete_pod()

    second = boxes.has_new_pod(uid_of(first))
    assert attempt_of(second) == attempt_of(first) + 1
    boxes.has_phase("Running")
    status = boxes.status()
    assert status["placement"]["attempt"] == 2
    assert condition(status, "Placed")["status"] == "True"
    assert boxes.one_pod_each()


def test_manually_deleted_pod_fails_a_sandbox_with_recovery_never(boxes: Boxes) -> None:
    boxes.apply(recovery="Never")
    ready_pod(boxes)

    boxes.delete_pod()

    status = boxes.has_phase("Failed")
    assert "gone" in condition(status, "Finished")["message"]
    assert status["nodeName"]
    boxes.apply("later")
    ready_pod(boxes, "later")
    assert boxes.pod() is None


def test_sandbox_is_terminating_and_gets_no_new_pod_until_the_old_pod_is_gone(boxes: Boxes, objects: Objects) -> None:
    boxes.apply()
    first = ready_pod(boxes)
    objects.patch("Pod", "box", {"metadata": {"finalizers": ["example.com/slow"]}}, boxes.namespace)

    boxes.delete_pod()

    status = boxes.has_phase("Terminating")
    assert condition(status, "Ready")["reason"] == "PodLost"
    assert status["nodeName"] == first["spec"]["nodeName"]
    assert uid_of(boxes.pod()) == uid_of(first)
    objects.patch("Pod", "box", {"metadata": {"finalizers": None}}, boxes.namespace)
    boxes.has_new_pod(uid_of(first))
    boxes.has_phase("Running")


def test_an_evicted_pod_is_replaced(boxes: Boxes, objects: Objects) -> None:
    boxes.apply()
    first = ready_pod(boxes)

    objects.patch("Pod", "box", {"status": EVICTED}, boxes.namespace, status=True)

    second = boxes.has_new_pod(uid_of(first))
    assert attempt_of(second) == 2
    boxes.has_phase("Running")


def test_evicted_pod_fails_a_sandbox_with_recovery_never(boxes: Boxes, objects: Objects) -> None:
    boxes.apply(recovery="Never")
    ready_pod(boxes)

    objects.patch("Pod", "box", {"status": EVICTED}, boxes.namespace, status=True)

    status = boxes.has_phase("Failed")
    assert "Evicted" in condition(status, "Finished")["message"]


def test_a_pod_that_the_kubelet_reports_failed_while_it_is_deleted_is_replaced(boxes: Boxes, objects: Objects) -> None:
    boxes.apply(annotations=plays(terminate_after="8s"))
    first = ready_pod(boxes)

    boxes.delete_pod()
    ended = {"terminated": {"exitCode": 143, "reason": "Error", "startedAt": None, "finishedAt": None}}
    container = {"name": "sandbox", "image": "busybox", "imageID": "", "ready": False, "restartCount": 0}
    killed = {"phase": "Failed", "containerStatuses": [{**container, "state": ended}]}
    objects.patch("Pod", "box", {"status": killed}, boxes.namespace, status=True)

    assert attempt_of(boxes.has_new_pod(uid_of(first), seconds=40)) == 2
    boxes.has_phase("Running")


def test_repeatedly_deleted_pod_is_replaced_with_backoff(boxes: Boxes, audit: AuditLog) -> None:
    boxes.apply()
    pod = ready_pod(boxes)
    since, began = audit.position(), time.monotonic()

    for _ in range(4):
        boxes.delete_pod()
        pod = boxes.has_new_pod(uid_of(pod), seconds=30)

    # The first Pod is replaced at once. The others follow backoffs of 1, 2 and 4 s, less up to 20 % jitter.
    assert time.monotonic() - began > 0.8 + 1.6 + 3.2
    wait_for(lambda: pod_creates(audit, boxes.namespace, since) == [201] * 4, what="one create a Pod")


@pytest.mark.parametrize(
    "reason", ["OutOfcpu", "OutOfmemory", "OutOfpods", "NodePorts", "NodeAffinity", "UnexpectedAdmissionError"]
)
def test_sandbox_runs_on_another_node_when_the_kubelet_rejects_its_pod(
    boxes: Boxes, berths: Berths, objects: Objects, reason: str
) -> None:
    berths.add_nodes(2)
    berths.apply("box", annotations=plays(pending="true"))
    refusing = boxes.has_phase("Starting")["nodeName"]
    refused = uid_of(boxes.pod())

    boxes.patch(metadata={"annotations": dict.fromkeys(plays(pending=""))})
    refusal = {"phase": "Failed", "reason": reason, "message": "Pod was rejected"}
    objects.patch("Pod", "box", {"status": refusal}, boxes.namespace, status=True)

    status = boxes.has_phase("Running")
    (elsewhere,) = {*berths.nodes} - {refusing}
    assert status["nodeName"] == elsewhere
    assert status["placement"]["attempt"] == 2
    assert uid_of(boxes.pod()) != refused, "the refused Pod was cleaned up: it had the name"
    big = {"podTemplate": {"spec": {"containers": [{"name": "main", "image": "busybox", "resources": WHOLE_NODE}]}}}
    berths.apply("big", big)
    assert boxes.has_phase("Running", "big")["nodeName"] == refusing, "all of its room was given back"


def test_sandbox_rejected_by_every_kubelet_stays_pending_with_a_reason_and_few_retries(
    boxes: Boxes, berths: Berths, audit: AuditLog, operator: OperatorProgram
) -> None:
    berths.add_nodes(3)
    since = audit.position()
    berths.apply("box", annotations=plays(fail_reason="OutOfcpu"))

    wait_for(lambda: boxes.status().get("placement", {}).get("attempt") == 3, what="three tries")
    refused = boxes.has_reason("Placed", "NodesRefused")
    assert boxes.status()["phase"] == "Pending"
    assert "nodeName" not in boxes.status()
    assert refused["message"]

    boxes.apply("clock", annotations=plays(exit="0", exit_after="2s"))
    boxes.has_phase("Succeeded", "clock")
    box = (boxes.namespace, "box")
    creates = [w for w in audit.writes(since) if w.verb == "create" and (w.namespace, w.name) == box]
    assert 3 <= len(creates) <= 4
    wait_for(lambda: rooms_held(operator, berths) == [0, 0, 0], what="all room is given back")


def rooms_held(operator: OperatorProgram, berths: Berths) -> list[float | None]:
    """Return how many Sandboxes the operator counts on each node, from the metrics because the views lag behind."""
    text = operator.metrics()
    return [value_of(text, "sandberth_node_sandboxes", node=node) for node in berths.nodes]


def test_sandbox_rejected_by_a_kubelet_is_retried_when_that_node_changes(boxes: Boxes, berths: Berths) -> None:
    (node,) = berths.add_nodes(1)
    berths.apply("box", annotations=plays(fail_reason="NodeAffinity"))
    boxes.has_reason("Placed", "NodesRefused")
    wait_for(lambda: boxes.pod() is None, what="the refused Pod is gone")

    boxes.patch(metadata={"annotations": dict.fromkeys(plays(fail_reason=""))})
    berths._objects.patch("Node", node, {"metadata": {"labels": {"example.com/changed": "yes"}}})

    assert boxes.has_phase("Running")["nodeName"] == node


def test_three_pods_that_fail_before_they_run_fail_their_sandbox(boxes: Boxes, berths: Berths) -> None:
    # Use new nodes: on a node that an earlier test just deleted, a Pod would count as lost rather than failed.
    berths.add_nodes(3)
    berths.apply("box", annotations=plays(fail_reason="SysctlForbidden"))

    status = boxes.has_phase("Failed")

    finished = condition(status, "Finished")
    assert finished["reason"] == "Failed"
    assert "SysctlForbidden" in finished["message"]
    assert status["placement"]["attempt"] == 3
    assert attempt_of(boxes.pod() or {}) == 3


def test_a_sandbox_whose_node_is_deleted_is_lost_and_runs_elsewhere_once_its_pod_is_gone(
    boxes: Boxes, berths: Berths, objects: Objects
) -> None:
    first_node = berths.add_node()
    berths.apply("box")
    pod = ready_pod(boxes)
    berths.add_node()
    boxes.stays()

    objects.delete("Node", first_node)

    boxes.has_phase("Terminating")
    assert boxes.reason("Ready") == "PodLost"
    assert uid_of(boxes.pod()) == uid_of(pod), "the object goes by the administrator or the garbage collector"
    boxes.delete_pod(gracePeriodSeconds=0)
    status = boxes.has_phase("Running")
    assert status["nodeName"] in berths.nodes
    assert status["nodeName"] != first_node


def test_pod_is_replaced_when_its_node_is_recreated_with_the_same_name(
    boxes: Boxes, berths: Berths, objects: Objects
) -> None:
    (node,) = berths.add_nodes(1)
    berths.apply("box")
    pod = ready_pod(boxes)

    berths.make_anew(node)

    new = boxes.has_new_pod(uid_of(pod), seconds=40)
    assert new["metadata"]["annotations"][names.NODE_UID_ANNOTATION] == uid_of(objects.get("Node", node))
    boxes.has_phase("Running")


def test_a_sandbox_on_a_node_that_is_not_ready_is_not_ready_and_not_replaced(
    boxes: Boxes, berths: Berths, objects: Objects
) -> None:
    first_node = berths.add_node()
    berths.apply("box")
    pod = ready_pod(boxes)
    second_node = berths.add_node()

    objects.patch("Node", first_node, {"metadata": {"annotations": plays(ready="Unknown")}})

    ready = boxes.has_reason("Ready", "NodeUnreachable")
    assert ready["status"] == "False"
    assert boxes.status()["phase"] == "Running"
    berths.apply("other")  # Placing this Sandbox shows that the operator has seen the node change.
    assert boxes.has_phase("Running", "other")["nodeName"] == second_node
    assert uid_of(boxes.pod()) == uid_of(pod)

    objects.patch("Node", first_node, {"metadata": {"annotations": dict.fromkeys(plays(ready=""))}})
    boxes.has_reason("Ready", "PodReady")
    assert uid_of(boxes.pod()) == uid_of(pod)
    assert boxes.status()["placement"]["attempt"] == 1
    views_are_the_pods(objects)
