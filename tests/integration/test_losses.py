"""Pods that are evicted or deleted: the Sandbox reports the cause and then follows its recovery policy."""

from collections.abc import Iterator

import pytest

from sandberth.cluster.local import LocalCluster
from tests.integration.bed import Object, Objects, OperatorProgram
from tests.integration.berths import Berths, a_sized_template, berths_in
from tests.integration.boxes import Boxes, attempt_of, plays, ready_pod
from tests.integration.conftest import Kubectl
from tests.integration.history import History

pytestmark = pytest.mark.integration

# Without a delay, the Pod would be gone before the operator could see why it is terminating.
SLOWLY = plays(terminate_after="4s")
TAINT = {"key": "example.com/away", "effect": "NoExecute"}
TOLD_SECONDS = 40  # This allows for a busy machine and for slow Kubernetes controllers.
ENDED_BY_THE_KUBELET: dict[str, Object] = {
    "Evicted": {"reason": "Evicted", "message": "The node was low on resource: memory."},
    "Preempting": {"reason": "Preempting", "message": "Preempted in order to admit critical pod"},
    "Terminated": {"reason": "Terminated", "message": "Pod was terminated in response to imminent node shutdown."},
    "TerminationByKubelet": {
        "conditions": [{"type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet"}]
    },
}


@pytest.fixture
def boxes(objects: Objects, home: str, operator: OperatorProgram) -> Boxes:
    return Boxes(objects, home)


@pytest.fixture
def berths(cluster: LocalCluster, objects: Objects, home: str, operator: OperatorProgram) -> Iterator[Berths]:
    with berths_in(cluster, objects, home, operator) as berths:
        yield berths


def two_on_one_of_two_nodes(boxes: Boxes, berths: Berths) -> str:
    """Run one Sandbox per recovery policy on one node, add a second node, and return the first.

    The second node is added last, because the operator would choose it if it had not yet seen the first as Ready.
    """
    node = berths.add_node()
    for recovery in ("Recreate", "Never"):
        placement = {"preferredNode": node}
        spec = a_sized_template({"cpu": "3"} if recovery == "Recreate" else {"cpu": "100m"})
        berths.apply(recovery.lower(), {**spec, "recovery": recovery, "placement": placement}, annotations=SLOWLY)
        assert boxes.has_phase("Running", recovery.lower())["nodeName"] == node
    berths.add_node()
    return node


def each_did_as_its_policy_says(boxes: Boxes, history: History, cause: str) -> None:
    """Check that both Sandboxes reported the cause, and that one got a new Pod while the other failed."""
    for name in ("recreate", "never"):
        history.said("Ready", "PodLost", cause, name, TOLD_SECONDS)
    assert cause in history.said("Finished", "Failed", "recovery is Never", "never", TOLD_SECONDS)
    assert cause in history.said("Placed", "PodLost", "", "recreate", TOLD_SECONDS)
    status = boxes.has_phase("Running", "recreate")
    assert status["placement"]["attempt"] == 2
    assert boxes.status("never")["phase"] == "Failed"


# --- terminated by the kubelet ---


@pytest.mark.parametrize("cause", ENDED_BY_THE_KUBELET)
@pytest.mark.parametrize("recovery", ["Recreate", "Never"])
def test_pod_terminated_by_the_kubelet_is_reported_as_lost_with_the_kubelets_reason(
    boxes: Boxes, objects: Objects, history: History, cause: str, recovery: str
) -> None:
    boxes.apply(recovery=recovery)
    ready_pod(boxes)

    ended = {"phase": "Failed", **ENDED_BY_THE_KUBELET[cause]}
    objects.patch("Pod", "box", {"status": ended}, boxes.namespace, status=True)

    if recovery == "Never":
        assert cause in history.said("Finished", "Failed", "recovery is Never", seconds=TOLD_SECONDS)
        assert boxes.status()["phase"] == "Failed"
        assert boxes.status()["placement"]["attempt"] == 1
    else:
        history.said("Placed", "PodLost", cause, seconds=TOLD_SECONDS)
        history.said("Ready", "PodLost", cause, seconds=TOLD_SECONDS)
        assert boxes.has_phase("Running")["placement"]["attempt"] == 2
        assert attempt_of(boxes.pod() or {}) == 2


# --- deleted through the API ---


@pytest.mark.parametrize("recovery", ["Recreate", "Never"])
def test_manually_deleted_pod_is_reported_as_lost_and_the_recovery_policy_applies(
    boxes: Boxes, history: History, recovery: str
) -> None:
    boxes.apply(recovery=recovery, annotations=SLOWLY)
    node = ready_pod(boxes)["spec"]["nodeName"]

    boxes.delete_pod()

    history.said("Ready", "PodLost", "the Pod is being deleted", seconds=TOLD_SECONDS)
    if recovery == "Never":
        gone = f"the Pod on {node} is gone, and recovery is Never"
        history.said("Finished", "Failed", gone, seconds=TOLD_SECONDS)
    else:
        history.said("Placed", "PodLost", f"the Pod on {node} is gone", seconds=TOLD_SECONDS)
        assert boxes.has_phase("Running")["placement"]["attempt"] == 2


def test_no_execute_taint_triggers_the_recovery_policy_of_sandboxes_that_do_not_tolerate_it(
    boxes: Boxes, berths: Berths, history: History
) -> None:
    node = two_on_one_of_two_nodes(boxes, berths)
    tolerating = a_sized_template({"cpu": "100m"}, tolerations=[{"operator": "Exists"}])
    berths.apply("stays", {**tolerating, "placement": {"preferredNode": node}})
    before = ready_pod(boxes, "stays")

    berths.set_node(node, taints=[TAINT])

    each_did_as_its_policy_says(boxes, history, "DeletionByTaintManager")
    assert boxes.status("recreate")["nodeName"] != node
    assert (boxes.pod("stays") or {})["metadata"]["uid"] == before["metadata"]["uid"]
    assert boxes.status("stays")["phase"] == "Running"


def test_node_drain_recreates_or_fails_sandboxes_according_to_their_recovery_policy(
    boxes: Boxes, berths: Berths, history: History, kubectl: Kubectl
) -> None:
    node = two_on_one_of_two_nodes(boxes, berths)

    kubectl("drain", node, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=50s")

    each_did_as_its_policy_says(boxes, history, "EvictionByEvictionAPI")
    assert boxes.status("recreate")["nodeName"] != node


@pytest.fixture
def more_important(objects: Objects, home: str) -> Iterator[str]:
    """A PriorityClass above that of every Sandbox."""
    name = f"above-{home}"
    objects.create(
        {"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name}, "value": 1000}
    )
    yield name
    objects.delete("PriorityClass", name)


def test_a_sandbox_that_kube_scheduler_preempts_says_so_and_runs_elsewhere(
    boxes: Boxes, berths: Berths, objects: Objects, history: History, more_important: str
) -> None:
    node = two_on_one_of_two_nodes(boxes, berths)

    requests = {"cpu": "4"}
    objects.create(
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": "important", "namespace": boxes.namespace},
            "spec": {
                "priorityClassName": more_important,
                "nodeSelector": {"kubernetes.io/hostname": node},
                "containers": [{"name": "main", "image": "busybox", "resources": {"requests": requests}}],
            },
        }
    )

    each_did_as_its_policy_says(boxes, history, "PreemptionByScheduler")
    assert boxes.status("recreate")["nodeName"] != node


# --- lost with the node ---


@pytest.mark.parametrize("recovery", ["Recreate", "Never"])
def test_a_sandbox_whose_node_is_deleted_says_that_the_node_is_gone(
    boxes: Boxes, berths: Berths, objects: Objects, history: History, recovery: str
) -> None:
    node = berths.add_node()
    berths.apply("box", {**an_image(), "recovery": recovery})
    uid = ready_pod(boxes)["metadata"]["uid"]
    other = berths.add_node()
    boxes.stays()

    objects.delete("Node", node)

    history.said("Ready", "PodLost", f"node {node} is gone", seconds=TOLD_SECONDS)
    assert boxes.status()["phase"] == "Terminating"
    assert (boxes.pod() or {})["metadata"]["uid"] == uid, "nothing is force-deleted"
    boxes.delete_pod(gracePeriodSeconds=0)
    if recovery == "Never":
        history.said("Finished", "Failed", f"the Pod on {node} is gone", seconds=TOLD_SECONDS)
    else:
        history.said("Placed", "PodLost", f"the Pod on {node} is gone", seconds=TOLD_SECONDS)
        assert boxes.has_phase("Running")["nodeName"] == other


def an_image() -> Object:
    return {"image": "busybox", "resources": {"cpu": "100m", "memory": "64Mi"}}


@pytest.mark.parametrize("recovery", ["Recreate", "Never"])
def test_sandbox_reports_its_pod_as_lost_when_its_node_is_recreated_with_the_same_name(
    boxes: Boxes, berths: Berths, history: History, recovery: str
) -> None:
    node = berths.add_node()
    berths.apply("box", {**an_image(), "recovery": recovery}, annotations=SLOWLY)
    first = ready_pod(boxes)

    berths.make_anew(node)

    history.said("Ready", "PodLost", seconds=TOLD_SECONDS)
    if recovery == "Never":
        history.said("Finished", "Failed", "recovery is Never", seconds=TOLD_SECONDS)
        assert boxes.pod() is None
    else:
        history.said("Placed", "PodLost", seconds=TOLD_SECONDS)
        again = boxes.has_new_pod(first["metadata"]["uid"], seconds=TOLD_SECONDS)
        assert attempt_of(again) == 2
        boxes.has_phase("Running")
