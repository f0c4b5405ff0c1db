"""Unreachable nodes: their Pods count as alive, and their Sandboxes report NodeUnreachable."""

from collections.abc import Iterator

import pytest

from sandberth.kube.names import Phase
from tests.integration.support.harness import AuditLog, Object, Objects, OperatorProgram, wait_for
from tests.integration.support.history import History
from tests.integration.support.node_group import PENDING, NodeGroup, condition
from tests.integration.support.sandboxes import Sandboxes, ready_pod, simulate

pytestmark = pytest.mark.integration

FLAPS = 4
STUCK = simulate(terminate_after="1h")  # A dead kubelet never confirms that its Pod has terminated.


@pytest.fixture
def sandboxes(objects: Objects, namespace: str, operator: OperatorProgram) -> Sandboxes:
    return Sandboxes(objects, namespace)


@pytest.fixture
def stuck(sandboxes: Sandboxes, node_group: NodeGroup, objects: Objects) -> Iterator[str]:
    """An unreachable node that holds the Sandbox `box`, whose Pod never finishes terminating. A second node is free."""
    node = node_group.add_node()
    node_group.apply("box", preferring(node), annotations=STUCK)
    ready_pod(sandboxes)
    node_group.add_node()
    set_node_ready(objects, node, "Unknown")
    sandboxes.has_reason("Ready", "NodeUnreachable")
    yield node
    # Delete the Sandbox before its Pod. Otherwise the operator replaces the Pod, and the new Pod takes an hour to
    # terminate.
    sandboxes.delete()
    force_delete(sandboxes)


def preferring(node: str, **spec: object) -> Object:
    size = {"cpu": "100m", "memory": "64Mi"}
    return {"image": "busybox", "resources": size, "placement": {"preferredNode": node}, **spec}


def set_node_ready(objects: Objects, node: str, ready: str) -> None:
    """Set a node's Ready condition to this status, and wait until the Node shows it."""
    annotations = simulate(ready=ready) if ready != "True" else dict.fromkeys(simulate(ready=""))
    objects.patch("Node", node, {"metadata": {"annotations": annotations}})

    def shows_status() -> bool:
        return bool(condition((objects.get("Node", node) or {})["status"], "Ready")["status"] == ready)

    wait_for(shows_status, what=f"{node} is Ready={ready}")


def uid_of(pod: Object | None) -> str | None:
    return None if pod is None else str(pod["metadata"]["uid"])


def force_delete(sandboxes: Sandboxes) -> None:
    sandboxes.delete_pod(gracePeriodSeconds=0)


def written(audit: AuditLog, since: int, namespace: str) -> list[tuple[str, str]]:
    """Return the verb and Pod name of each operator write to the Pods of a namespace."""
    writes = audit.writes(since)
    return [(w.verb, w.name) for w in writes if w.resource == "pods" and w.namespace == namespace]


@pytest.mark.parametrize("recovery", ["Recreate", "Never"])
@pytest.mark.parametrize("ready", ["False", "Unknown"])
def test_node_with_flapping_readiness_causes_no_pod_to_be_deleted_or_replaced(
    sandboxes: Sandboxes, node_group: NodeGroup, audit: AuditLog, ready: str, recovery: str
) -> None:
    node = node_group.add_node()
    node_group.apply("runs", preferring(node, recovery=recovery))
    node_group.apply("starts", preferring(node, recovery=recovery), annotations=PENDING)
    sandboxes.has_phase("Running", "runs")
    sandboxes.has_phase("Starting", "starts")
    node_group.add_node()
    before = {name: uid_of(sandboxes.pod(name)) for name in ("runs", "starts")}
    since = audit.position()

    for _ in range(FLAPS):
        set_node_ready(sandboxes.objects, node, ready)
        for name in before:
            assert sandboxes.has_reason("Ready", "NodeUnreachable", name)["status"] == "False"
        set_node_ready(sandboxes.objects, node, "True")
        sandboxes.has_reason("Ready", "PodReady", "runs")
        sandboxes.has_reason("Ready", "Starting", "starts")

    assert {name: uid_of(sandboxes.pod(name)) for name in before} == before
    assert written(audit, since, sandboxes.namespace) == []
    assert [sandboxes.status(name)["phase"] for name in before] == [Phase.RUNNING, Phase.STARTING]
    assert [sandboxes.status(name)["placement"]["attempt"] for name in before] == [1, 1]


@pytest.mark.smoke
def test_sandbox_reports_node_unreachable_when_node_readiness_becomes_unknown(
    sandboxes: Sandboxes, node_group: NodeGroup, objects: Objects, history: History
) -> None:
    node = node_group.add_node()
    node_group.apply("box", preferring(node))
    ready_pod(sandboxes)

    set_node_ready(objects, node, "Unknown")

    history.wait_for_reason(
        "Ready", "NodeUnreachable", f"node {node} is not ready; the Pod counts as alive", seconds=20
    )


def test_pod_stuck_terminating_on_a_dead_node_is_replaced_only_after_a_force_delete(
    sandboxes: Sandboxes, node_group: NodeGroup, audit: AuditLog, stuck: str
) -> None:
    since = audit.position()
    pod = sandboxes.pod()

    sandboxes.delete_pod()

    sandboxes.has_phase("Terminating")
    assert sandboxes.reason("Ready") == "NodeUnreachable"
    # Wait for a second Sandbox to run, which shows that the operator has had time to act on the first.
    node_group.apply("later")
    assert sandboxes.has_phase("Running", "later")["nodeName"] != stuck
    assert uid_of(sandboxes.pod()) == uid_of(pod)
    assert sandboxes.status()["nodeName"] == stuck
    assert ("delete", "box") not in written(audit, since, sandboxes.namespace)

    force_delete(sandboxes)

    status = sandboxes.has_phase("Running")
    assert status["nodeName"] != stuck
    assert status["placement"]["attempt"] == 2


def test_pod_stuck_terminating_on_a_dead_node_is_replaced_after_the_node_recovers(
    sandboxes: Sandboxes, objects: Objects, stuck: str
) -> None:
    sandboxes.delete_pod()
    sandboxes.has_phase("Terminating")
    pod = sandboxes.pod()

    set_node_ready(objects, stuck, "True")
    sandboxes.has_reason("Ready", "PodLost")
    sandboxes.objects.patch(
        "Pod", "box", {"metadata": {"annotations": simulate(terminate_after="50ms")}}, sandboxes.namespace
    )

    assert uid_of(sandboxes.has_new_pod(uid_of(pod) or "", seconds=30)) != uid_of(pod)
    assert sandboxes.has_phase("Running")["placement"]["attempt"] == 2


def test_sandbox_recreated_with_the_same_name_waits_for_the_old_pod_on_a_dead_node(
    sandboxes: Sandboxes, history: History, stuck: str
) -> None:
    pod = sandboxes.pod()

    sandboxes.delete()
    wait_for(lambda: sandboxes.sandbox() is None, what="the Sandbox is gone")
    wait_for(lambda: (sandboxes.pod() or {})["metadata"].get("deletionTimestamp"), what="the Pod is terminating")
    sandboxes.apply()

    history.wait_for_reason("Placed", "PodNameTaken", str(uid_of(pod)), seconds=20)
    assert sandboxes.status()["phase"] == Phase.PENDING
    force_delete(sandboxes)
    sandboxes.has_phase("Running")
    assert uid_of(sandboxes.pod()) != uid_of(pod)


def test_operator_does_not_force_delete_a_terminating_pod_when_its_unreachable_node_is_deleted(
    sandboxes: Sandboxes, objects: Objects, history: History, stuck: str
) -> None:
    pod = sandboxes.pod()

    objects.delete("Node", stuck)

    history.wait_for_reason("Ready", "PodLost", f"node {stuck} is gone", seconds=20)
    sandboxes.has_phase(Phase.TERMINATING)
    assert uid_of(sandboxes.pod()) == uid_of(pod)
    force_delete(sandboxes)
    assert sandboxes.has_phase("Running")["nodeName"] != stuck
