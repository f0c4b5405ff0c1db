"""Tests what happens to a Sandbox whose Pod is lost, is rejected by its kubelet, or fails before it runs."""

import time

import pytest

from sandberth.kube import names
from tests.integration.support.harness import AuditLog, Object, Objects, OperatorProgram, wait_for
from tests.integration.support.node_group import NodeGroup, condition, pod_creates
from tests.integration.support.sandboxes import Sandboxes, attempt_of, ready_pod, simulate, wait_until_views_match_pods
from tests.support.exposition import value_of

pytestmark = pytest.mark.integration

WHOLE_NODE = {"requests": {"cpu": "4", "memory": "16Gi"}}
EVICTED = {"phase": "Failed", "reason": "Evicted", "message": "The node was low on resource: memory."}


@pytest.fixture
def sandboxes(objects: Objects, namespace: str, operator: OperatorProgram) -> Sandboxes:
    return Sandboxes(objects, namespace)


def uid_of(item: Object | None) -> str:
    return str((item or {}).get("metadata", {}).get("uid", ""))


@pytest.mark.smoke
def test_manually_deleted_pod_is_replaced_with_the_next_attempt_number(sandboxes: Sandboxes) -> None:
    sandboxes.apply()
    first = ready_pod(sandboxes)

    sandboxes.delete_pod()

    second = sandboxes.has_new_pod(uid_of(first))
    assert attempt_of(second) == attempt_of(first) + 1
    sandboxes.has_phase("Running")
    status = sandboxes.status()
    assert status["placement"]["attempt"] == 2
    assert condition(status, "Placed")["status"] == "True"
    assert sandboxes.one_pod_each()


@pytest.mark.smoke
def test_manually_deleted_pod_fails_a_sandbox_with_recovery_never(sandboxes: Sandboxes) -> None:
    sandboxes.apply(recovery="Never")
    ready_pod(sandboxes)

    sandboxes.delete_pod()

    status = sandboxes.has_phase("Failed")
    assert "gone" in condition(status, "Finished")["message"]
    assert status["nodeName"]
    sandboxes.apply("later")
    ready_pod(sandboxes, "later")
    assert sandboxes.pod() is None


def test_sandbox_is_terminating_and_gets_no_new_pod_until_the_old_pod_is_gone(
    sandboxes: Sandboxes, objects: Objects
) -> None:
    sandboxes.apply()
    first = ready_pod(sandboxes)
    objects.patch("Pod", "box", {"metadata": {"finalizers": ["example.com/slow"]}}, sandboxes.namespace)

    sandboxes.delete_pod()

    status = sandboxes.has_phase("Terminating")
    assert condition(status, "Ready")["reason"] == "PodLost"
    assert status["nodeName"] == first["spec"]["nodeName"]
    assert uid_of(sandboxes.pod()) == uid_of(first)
    objects.patch("Pod", "box", {"metadata": {"finalizers": None}}, sandboxes.namespace)
    sandboxes.has_new_pod(uid_of(first))
    sandboxes.has_phase("Running")


def test_an_evicted_pod_is_replaced(sandboxes: Sandboxes, objects: Objects) -> None:
    sandboxes.apply()
    first = ready_pod(sandboxes)

    objects.patch("Pod", "box", {"status": EVICTED}, sandboxes.namespace, status=True)

    second = sandboxes.has_new_pod(uid_of(first))
    assert attempt_of(second) == 2
    sandboxes.has_phase("Running")


def test_evicted_pod_fails_a_sandbox_with_recovery_never(sandboxes: Sandboxes, objects: Objects) -> None:
    sandboxes.apply(recovery="Never")
    ready_pod(sandboxes)

    objects.patch("Pod", "box", {"status": EVICTED}, sandboxes.namespace, status=True)

    status = sandboxes.has_phase("Failed")
    assert "Evicted" in condition(status, "Finished")["message"]


def test_deleted_pod_is_replaced_even_if_the_kubelet_marks_it_failed_while_it_terminates(
    sandboxes: Sandboxes, objects: Objects
) -> None:
    sandboxes.apply(annotations=simulate(terminate_after="8s"))
    first = ready_pod(sandboxes)

    sandboxes.delete_pod()
    ended = {"terminated": {"exitCode": 143, "reason": "Error", "startedAt": None, "finishedAt": None}}
    container = {"name": "sandbox", "image": "busybox", "imageID": "", "ready": False, "restartCount": 0}
    killed = {"phase": "Failed", "containerStatuses": [{**container, "state": ended}]}
    objects.patch("Pod", "box", {"status": killed}, sandboxes.namespace, status=True)

    assert attempt_of(sandboxes.has_new_pod(uid_of(first), seconds=40)) == 2
    sandboxes.has_phase("Running")


def test_repeatedly_deleted_pod_is_replaced_with_backoff(sandboxes: Sandboxes, audit: AuditLog) -> None:
    sandboxes.apply()
    pod = ready_pod(sandboxes)
    since = audit.position()
    began = time.monotonic()

    for _ in range(4):
        sandboxes.delete_pod()
        pod = sandboxes.has_new_pod(uid_of(pod), seconds=30)

    # A Sandbox's first lost Pod is replaced at once, and the next three after 1, 2 and 4 s, minus up to 20 % jitter.
    assert time.monotonic() - began > 0.8 + 1.6 + 3.2
    wait_for(lambda: pod_creates(audit, sandboxes.namespace, since) == [201] * 4, what="one create a Pod")


@pytest.mark.parametrize(
    "reason", ["OutOfcpu", "OutOfmemory", "OutOfpods", "NodePorts", "NodeAffinity", "UnexpectedAdmissionError"]
)
def test_sandbox_runs_on_another_node_when_the_kubelet_rejects_its_pod(
    sandboxes: Sandboxes, node_group: NodeGroup, objects: Objects, reason: str
) -> None:
    node_group.add_nodes(2)
    node_group.apply("box", annotations=simulate(pending="true"))
    refusing = sandboxes.has_phase("Starting")["nodeName"]
    refused = uid_of(sandboxes.pod())

    sandboxes.patch(metadata={"annotations": dict.fromkeys(simulate(pending=""))})
    refusal = {"phase": "Failed", "reason": reason, "message": "Pod was rejected: it does not fit"}
    objects.patch("Pod", "box", {"status": refusal}, sandboxes.namespace, status=True)

    status = sandboxes.has_phase("Running")
    (elsewhere,) = {*node_group.nodes} - {refusing}
    assert status["nodeName"] == elsewhere
    assert status["placement"]["attempt"] == 2
    assert uid_of(sandboxes.pod()) != refused, "the refused Pod was cleaned up: it had the name"
    big = {"podTemplate": {"spec": {"containers": [{"name": "main", "image": "busybox", "resources": WHOLE_NODE}]}}}
    node_group.apply("big", big)
    assert sandboxes.has_phase("Running", "big")["nodeName"] == refusing, "the node's capacity was released"


def test_sandbox_rejected_by_every_kubelet_stays_pending_with_a_reason_and_few_retries(
    sandboxes: Sandboxes, node_group: NodeGroup, audit: AuditLog, operator: OperatorProgram
) -> None:
    node_group.add_nodes(3)
    since = audit.position()
    node_group.apply("box", annotations=simulate(fail_reason="OutOfcpu"))

    wait_for(lambda: sandboxes.status().get("placement", {}).get("attempt") == 3, what="three tries")
    refused = sandboxes.has_reason("Placed", "NodesRefused")
    assert sandboxes.status()["phase"] == "Pending"
    assert "nodeName" not in sandboxes.status()
    assert refused["message"]

    sandboxes.apply("clock", annotations=simulate(exit="0", exit_after="2s"))
    sandboxes.has_phase("Succeeded", "clock")
    box = (sandboxes.namespace, "box")
    creates = [w for w in audit.writes(since) if w.verb == "create" and (w.namespace, w.name) == box]
    assert 3 <= len(creates) <= 4
    wait_for(lambda: sandboxes_per_node(operator, node_group) == [0, 0, 0], what="all reservations are released")


def sandboxes_per_node(operator: OperatorProgram, node_group: NodeGroup) -> list[float | None]:
    """Return the operator's Sandbox count per node from its metrics, because the NodeCapacity status lags."""
    text = operator.metrics()
    return [value_of(text, "sandberth_node_sandboxes", node=node) for node in node_group.nodes]


def test_sandbox_tries_a_node_again_after_a_kubelet_rejection_when_the_nodes_labels_change(
    sandboxes: Sandboxes, node_group: NodeGroup
) -> None:
    (node,) = node_group.add_nodes(1)
    node_group.apply("box", annotations=simulate(fail_reason="NodeAffinity"))
    sandboxes.has_reason("Placed", "NodesRefused")
    wait_for(lambda: sandboxes.pod() is None, what="the refused Pod is gone")

    sandboxes.patch(metadata={"annotations": dict.fromkeys(simulate(fail_reason=""))})
    node_group._objects.patch("Node", node, {"metadata": {"labels": {"example.com/changed": "yes"}}})

    assert sandboxes.has_phase("Running")["nodeName"] == node


def test_sandbox_fails_after_three_of_its_pods_fail_before_running(sandboxes: Sandboxes, node_group: NodeGroup) -> None:
    node_group.add_nodes(3)
    node_group.apply("box", annotations=simulate(fail_reason="SysctlForbidden"))

    status = sandboxes.has_phase("Failed")

    finished = condition(status, "Finished")
    assert finished["reason"] == "Failed"
    assert "SysctlForbidden" in finished["message"]
    assert status["placement"]["attempt"] == 3
    assert attempt_of(sandboxes.pod() or {}) == 3


def test_sandbox_on_a_deleted_node_moves_to_another_node_once_its_old_pod_is_gone(
    sandboxes: Sandboxes, node_group: NodeGroup, objects: Objects
) -> None:
    first_node = node_group.add_node()
    node_group.apply("box")
    pod = ready_pod(sandboxes)
    node_group.add_node()
    sandboxes.delay_termination()

    objects.delete("Node", first_node)

    sandboxes.has_phase("Terminating")
    assert sandboxes.reason("Ready") == "PodLost"
    assert uid_of(sandboxes.pod()) == uid_of(pod), "the object goes by the administrator or the garbage collector"
    sandboxes.delete_pod(gracePeriodSeconds=0)
    status = sandboxes.has_phase("Running")
    assert status["nodeName"] in node_group.nodes
    assert status["nodeName"] != first_node


def test_pod_is_replaced_when_its_node_is_recreated_with_the_same_name(
    sandboxes: Sandboxes, node_group: NodeGroup, objects: Objects
) -> None:
    (node,) = node_group.add_nodes(1)
    node_group.apply("box")
    pod = ready_pod(sandboxes)

    node_group.recreate_node(node)

    new = sandboxes.has_new_pod(uid_of(pod), seconds=40)
    assert new["metadata"]["annotations"][names.NODE_UID_ANNOTATION] == uid_of(objects.get("Node", node))
    sandboxes.has_phase("Running")


def test_sandbox_on_a_not_ready_node_becomes_not_ready_and_keeps_its_pod(
    sandboxes: Sandboxes, node_group: NodeGroup, objects: Objects
) -> None:
    first_node = node_group.add_node()
    node_group.apply("box")
    pod = ready_pod(sandboxes)
    second_node = node_group.add_node()

    objects.patch("Node", first_node, {"metadata": {"annotations": simulate(ready="Unknown")}})

    ready = sandboxes.has_reason("Ready", "NodeUnreachable")
    assert ready["status"] == "False"
    assert sandboxes.status()["phase"] == "Running"
    node_group.apply("other")  # Placing another Sandbox gives the operator time to see the node change.
    assert sandboxes.has_phase("Running", "other")["nodeName"] == second_node
    assert uid_of(sandboxes.pod()) == uid_of(pod)

    objects.patch("Node", first_node, {"metadata": {"annotations": dict.fromkeys(simulate(ready=""))}})
    sandboxes.has_reason("Ready", "PodReady")
    assert uid_of(sandboxes.pod()) == uid_of(pod)
    assert sandboxes.status()["placement"]["attempt"] == 1
    wait_until_views_match_pods(objects)
