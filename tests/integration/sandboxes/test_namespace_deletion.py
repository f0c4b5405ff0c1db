"""The Sandboxes of a terminating namespace get no new Pods, report why, and are deleted with it."""

from collections.abc import Iterator

import pytest

from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support.harness import AuditLog, Objects, OperatorProgram, wait_for
from tests.integration.support.history import History, history_of
from tests.integration.support.node_group import condition, pod_creates
from tests.integration.support.sandboxes import Sandboxes, ready_pod, simulate, wait_until_views_match_pods

pytestmark = pytest.mark.integration

NOWHERE = {"nodeSelector": {"example.com/no-such": "node"}}
ENDING = "because it is being terminated"


@pytest.fixture
def sandboxes(objects: Objects, unique_name: str, operator: OperatorProgram) -> Sandboxes:
    """The Sandboxes of a namespace that a test deletes."""
    objects.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": unique_name}})
    wait_for(lambda: objects.get("ServiceAccount", "default", unique_name), what="the default service account")
    return Sandboxes(objects, unique_name)


@pytest.fixture
def history(cluster: LocalCluster, sandboxes: Sandboxes) -> Iterator[History]:
    with history_of(cluster, sandboxes.namespace) as history:
        yield history


def is_gone(sandboxes: Sandboxes) -> None:
    wait_for(lambda: sandboxes.objects.get("Namespace", sandboxes.namespace) is None, 90, "the namespace is gone")


def test_sandbox_in_a_terminating_namespace_gets_no_replacement_pod_and_says_why(
    sandboxes: Sandboxes, objects: Objects, history: History, audit: AuditLog
) -> None:
    sandboxes.apply("quick")
    # A slowly terminating Pod delays the deletion of the namespace and its Sandboxes.
    sandboxes.apply("slow", annotations=simulate(terminate_after="4s"))
    sandboxes.apply("waits", placement=NOWHERE)
    for name in ("quick", "slow"):
        ready_pod(sandboxes, name)
    sandboxes.has_reason("Placed", "NoEligibleNode", "waits")
    since = audit.position()

    objects.delete("Namespace", sandboxes.namespace)

    history.wait_for_reason("Placed", "RefusedByPolicy", ENDING, "quick", seconds=30)
    assert history.statuses("quick")[-1]["phase"] == "Pending"
    history.wait_for_reason("Ready", "PodLost", name="slow", seconds=30)
    assert condition(history.statuses("waits")[-1], "Placed")["reason"] == "NoEligibleNode"
    is_gone(sandboxes)
    creates = pod_creates(audit, sandboxes.namespace, since)
    assert {*creates} <= {403, 404}, "refused while it ends, and where one came a moment later, not found"
    assert len(creates) <= 14, "it is tried again with growing pauses: an eighth try comes 98 s after the first"
    wait_until_views_match_pods(objects)


def test_deleting_a_namespace_removes_sandboxes_in_every_phase(sandboxes: Sandboxes, objects: Objects) -> None:
    sandboxes.apply("pending", placement=NOWHERE)
    sandboxes.apply("starting", annotations=simulate(pending="true"))
    sandboxes.apply("running")
    sandboxes.apply("succeeded", annotations=simulate(exit="0", exit_after="100ms"))
    sandboxes.apply("failed", annotations=simulate(exit="1", exit_after="100ms"))
    for phase in ("pending", "starting", "running", "succeeded", "failed"):
        sandboxes.has_phase(phase.capitalize(), phase)

    objects.delete("Namespace", sandboxes.namespace)

    is_gone(sandboxes)
    wait_until_views_match_pods(objects)
