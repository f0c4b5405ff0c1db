"""The Sandboxes of a terminating namespace get no new Pods, report why, and are deleted with it."""

from collections.abc import Iterator

import pytest

from sandberth.cluster.local import LocalCluster
from tests.integration.bed import AuditLog, Objects, OperatorProgram, wait_for
from tests.integration.berths import condition, pod_creates
from tests.integration.boxes import Boxes, plays, ready_pod, views_are_the_pods
from tests.integration.history import History, history_of

pytestmark = pytest.mark.integration

NOWHERE = {"nodeSelector": {"example.com/no-such": "node"}}
ENDING = "because it is being terminated"


@pytest.fixture
def boxes(objects: Objects, namespace: str, operator: OperatorProgram) -> Boxes:
    """The Sandboxes of a namespace that a test deletes."""
    objects.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}})
    wait_for(lambda: objects.get("ServiceAccount", "default", namespace), what="the default service account")
    return Boxes(objects, namespace)


@pytest.fixture
def history(cluster: LocalCluster, boxes: Boxes) -> Iterator[History]:
    with history_of(cluster, boxes.namespace) as history:
        yield history


def is_gone(boxes: Boxes) -> None:
    wait_for(lambda: boxes.objects.get("Namespace", boxes.namespace) is None, 90, "the namespace is gone")


def test_sandbox_in_a_terminating_namespace_gets_no_replacement_pod_and_says_why(
    boxes: Boxes, objects: Objects, history: History, audit: AuditLog
) -> None:
    boxes.apply("quick")
    # This slow Pod delays the deletion of the namespace and its Sandboxes.
    boxes.apply("slow", annotations=plays(terminate_after="4s"))
    boxes.apply("waits", placement=NOWHERE)
    for name in ("quick", "slow"):
        ready_pod(boxes, name)
    boxes.has_reason("Placed", "NoEligibleNode", "waits")
    since = audit.position()

    objects.delete("Namespace", boxes.namespace)

    history.said("Placed", "RefusedByPolicy", ENDING, "quick", seconds=30)
    assert history.statuses("quick")[-1]["phase"] == "Pending"
    history.said("Ready", "PodLost", name="slow", seconds=30)
    assert condition(history.statuses("waits")[-1], "Placed")["reason"] == "NoEligibleNode"
    is_gone(boxes)
    creates = pod_creates(audit, boxes.namespace, since)
    assert {*creates} <= {403, 404}, "refused while it ends, and where one came a moment later, not found"
    assert len(creates) <= 14, "it is tried again with growing pauses: an eighth try comes 98 s after the first"
    views_are_the_pods(objects)


def test_deleting_a_namespace_removes_sandboxes_in_every_phase(boxes: Boxes, objects: Objects) -> None:
    boxes.apply("pending", placement=NOWHERE)
    boxes.apply("starting", annotations=plays(pending="true"))
    boxes.apply("running")
    boxes.apply("succeeded", annotations=plays(exit="0", exit_after="100ms"))
    boxes.apply("failed", annotations=plays(exit="1", exit_after="100ms"))
    for phase in ("pending", "starting", "running", "succeeded", "failed"):
        boxes.has_phase(phase.capitalize(), phase)

    objects.delete("Namespace", boxes.namespace)

    is_gone(boxes)
    views_are_the_pods(objects)
