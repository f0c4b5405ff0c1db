"""Pods that are evicted or deleted: the Sandbox reports the cause and then follows its recovery policy."""

from collections.abc import Iterator

import pytest

from tests.integration.conftest import Kubectl
from tests.integration.support.harness import Object, Objects, OperatorProgram
from tests.integration.support.history import History
from tests.integration.support.node_group import NodeGroup, a_sized_template
from tests.integration.support.sandboxes import Sandboxes, attempt_of, ready_pod, simulate

pytestmark = pytest.mark.integration

# Delay a deleted Pod's termination, so that the operator has time to read the reason for the deletion from the Pod.
SLOWLY = simulate(terminate_after="4s")
TAINT = {"key": "example.com/away", "effect": "NoExecute"}
REPORTED_SECONDS = 40  # The timeout allows for a busy machine and for slow Kubernetes controllers.
ENDED_BY_THE_KUBELET: dict[str, Object] = {
    "Evicted": {"reason": "Evicted", "message": "The node was low on resource: memory."},
    "Preempting": {"reason": "Preempting", "message": "Preempted in order to admit critical pod"},
    "Terminated": {"reason": "Terminated", "message": "Pod was terminated in response to imminent node shutdown."},
    "TerminationByKubelet": {
        "conditions": [{"type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet"}]
    },
}


@pytest.fixture
def sandboxes(objects: Objects, namespace: str, operator: OperatorProgram) -> Sandboxes:
    return Sandboxes(objects, namespace)


def two_on_one_of_two_nodes(sandboxes: Sandboxes, node_group: NodeGroup) -> str:
    """Run one Sandbox per recovery policy on one node, add a second node, and return the first.

    The second node is added last, because the operator would choose it if it had not yet seen the first as Ready.
    """
    node = node_group.add_node()
    for recovery in ("Recreate", "Never"):
        placement = {"preferredNode": node}
        spec = a_sized_template({"cpu": "3"} if recovery == "Recreate" else {"cpu": "100m"})
        node_group.apply(recovery.lower(), {**spec, "recovery": recovery, "placement": placement}, annotations=SLOWLY)
        assert sandboxes.has_phase("Running", recovery.lower())["nodeName"] == node
    node_group.add_node()
    return node


def assert_recovery_policies_applied(sandboxes: Sandboxes, history: History, cause: str) -> None:
    """Check that two Sandboxes reported why their Pods were lost, and that one got a new Pod while the other failed."""
    for name in ("recreate", "never"):
        history.wait_for_reason("Ready", "PodLost", cause, name, REPORTED_SECONDS)
    assert cause in history.wait_for_reason("Finished", "Failed", "recovery is Never", "never", REPORTED_SECONDS)
    assert cause in history.wait_for_reason("Placed", "PodLost", "", "recreate", REPORTED_SECONDS)
    status = sandboxes.has_phase("Running", "recreate")
    assert status["placement"]["attempt"] == 2
    assert sandboxes.status("never")["phase"] == "Failed"


# --- terminated by the kubelet ---


@pytest.mark.parametrize("cause", ENDED_BY_THE_KUBELET)
@pytest.mark.parametrize("recovery", ["Recreate", "Never"])
def test_pod_terminated_by_the_kubelet_is_reported_as_lost_with_the_kubelets_reason(
    sandboxes: Sandboxes, objects: Objects, history: History, cause: str, recovery: str
) -> None:
    sandboxes.apply(recovery=recovery)
    ready_pod(sandboxes)

    ended = {"phase": "Failed", **ENDED_BY_THE_KUBELET[cause]}
    objects.patch("Pod", "box", {"status": ended}, sandboxes.namespace, status=True)

    if recovery == "Never":
        assert cause in history.wait_for_reason("Finished", "Failed", "recovery is Never", seconds=REPORTED_SECONDS)
        assert sandboxes.status()["phase"] == "Failed"
        assert sandboxes.status()["placement"]["attempt"] == 1
    else:
        history.wait_for_reason("Placed", "PodLost", cause, seconds=REPORTED_SECONDS)
        history.wait_for_reason("Ready", "PodLost", cause, seconds=REPORTED_SECONDS)
        assert sandboxes.has_phase("Running")["placement"]["attempt"] == 2
        assert attempt_of(sandboxes.pod() or {}) == 2


def test_pod_evicted_by_the_kubelet_for_its_disk_usage_counts_as_lost_even_if_it_exits_with_0(
    sandboxes: Sandboxes, objects: Objects, namespace: str
) -> None:
    events = {"evicted": ("Evicted", "kubelet"), "done": ("Killing", "kubelet"), "spared": ("Evicted", "descheduler")}
    for name in events:
        sandboxes.apply(name, resources={"cpu": "100m", "memory": "64Mi", "ephemeralStorage": "20Mi"}, recovery="Never")

    for name, (reason, source) in events.items():
        pod = {
            "kind": "Pod",
            "name": name,
            "namespace": namespace,
            "uid": ready_pod(sandboxes, name)["metadata"]["uid"],
        }
        event = {
            "involvedObject": pod,
            "reason": reason,
            "message": "too much storage",
            "source": {"component": source},
        }
        objects.create(
            {"apiVersion": "v1", "kind": "Event", "metadata": {"name": name, "namespace": namespace}} | event
        )
        objects.patch("Pod", name, {"status": {"phase": "Succeeded"}}, namespace, status=True)

    assert sandboxes.has_reason("Finished", "Failed", "evicted")["message"].endswith("Evicted: too much storage")
    sandboxes.has_phase("Succeeded", "done")
    sandboxes.has_phase("Succeeded", "spared")


# --- deleted through the API ---


@pytest.mark.parametrize("recovery", ["Recreate", "Never"])
def test_manually_deleted_pod_is_reported_as_lost_and_the_recovery_policy_applies(
    sandboxes: Sandboxes, history: History, recovery: str
) -> None:
    sandboxes.apply(recovery=recovery, annotations=SLOWLY)
    node = ready_pod(sandboxes)["spec"]["nodeName"]

    sandboxes.delete_pod()

    history.wait_for_reason("Ready", "PodLost", "the Pod is being deleted", seconds=REPORTED_SECONDS)
    if recovery == "Never":
        gone = f"the Pod on {node} is gone, and recovery is Never"
        history.wait_for_reason("Finished", "Failed", gone, seconds=REPORTED_SECONDS)
    else:
        history.wait_for_reason("Placed", "PodLost", f"the Pod on {node} is gone", seconds=REPORTED_SECONDS)
        assert sandboxes.has_phase("Running")["placement"]["attempt"] == 2


def test_no_execute_taint_triggers_the_recovery_policy_of_sandboxes_that_do_not_tolerate_it(
    sandboxes: Sandboxes, node_group: NodeGroup, history: History
) -> None:
    node = two_on_one_of_two_nodes(sandboxes, node_group)
    tolerating = a_sized_template({"cpu": "100m"}, tolerations=[{"operator": "Exists"}])
    node_group.apply("stays", {**tolerating, "placement": {"preferredNode": node}})
    before = ready_pod(sandboxes, "stays")

    node_group.set_node(node, taints=[TAINT])

    assert_recovery_policies_applied(sandboxes, history, "DeletionByTaintManager")
    assert sandboxes.status("recreate")["nodeName"] != node
    assert (sandboxes.pod("stays") or {})["metadata"]["uid"] == before["metadata"]["uid"]
    assert sandboxes.status("stays")["phase"] == "Running"


def test_node_drain_recreates_or_fails_sandboxes_according_to_their_recovery_policy(
    sandboxes: Sandboxes, node_group: NodeGroup, history: History, kubectl: Kubectl
) -> None:
    node = two_on_one_of_two_nodes(sandboxes, node_group)

    kubectl("drain", node, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=50s")

    assert_recovery_policies_applied(sandboxes, history, "EvictionByEvictionAPI")
    assert sandboxes.status("recreate")["nodeName"] != node


@pytest.fixture
def high_priority(objects: Objects, namespace: str) -> Iterator[str]:
    """A PriorityClass with a higher priority than any Sandbox has."""
    name = f"above-{namespace}"
    objects.create(
        {"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name}, "value": 1000}
    )
    yield name
    objects.delete("PriorityClass", name)


def test_sandbox_preempted_by_kube_scheduler_reports_the_preemption_and_runs_on_another_node(
    sandboxes: Sandboxes, node_group: NodeGroup, objects: Objects, history: History, high_priority: str
) -> None:
    node = two_on_one_of_two_nodes(sandboxes, node_group)

    requests = {"cpu": "4"}
    objects.create(
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": "important", "namespace": sandboxes.namespace},
            "spec": {
                "priorityClassName": high_priority,
                "nodeSelector": {"kubernetes.io/hostname": node},
                "containers": [{"name": "main", "image": "busybox", "resources": {"requests": requests}}],
            },
        }
    )

    assert_recovery_policies_applied(sandboxes, history, "PreemptionByScheduler")
    assert sandboxes.status("recreate")["nodeName"] != node


# --- lost with the node ---


@pytest.mark.parametrize("recovery", ["Recreate", "Never"])
def test_sandbox_status_reports_that_its_node_was_deleted(
    sandboxes: Sandboxes, node_group: NodeGroup, objects: Objects, history: History, recovery: str
) -> None:
    node = node_group.add_node()
    node_group.apply("box", {**an_image(), "recovery": recovery})
    uid = ready_pod(sandboxes)["metadata"]["uid"]
    other = node_group.add_node()
    sandboxes.delay_termination()

    objects.delete("Node", node)

    history.wait_for_reason("Ready", "PodLost", f"node {node} is gone", seconds=REPORTED_SECONDS)
    assert sandboxes.status()["phase"] == "Terminating"
    assert (sandboxes.pod() or {})["metadata"]["uid"] == uid, "nothing is force-deleted"
    sandboxes.delete_pod(gracePeriodSeconds=0)
    if recovery == "Never":
        history.wait_for_reason("Finished", "Failed", f"the Pod on {node} is gone", seconds=REPORTED_SECONDS)
    else:
        history.wait_for_reason("Placed", "PodLost", f"the Pod on {node} is gone", seconds=REPORTED_SECONDS)
        assert sandboxes.has_phase("Running")["nodeName"] == other


def an_image() -> Object:
    return {"image": "busybox", "resources": {"cpu": "100m", "memory": "64Mi"}}


@pytest.mark.parametrize("recovery", ["Recreate", "Never"])
def test_sandbox_reports_its_pod_as_lost_when_its_node_is_recreated_with_the_same_name(
    sandboxes: Sandboxes, node_group: NodeGroup, history: History, recovery: str
) -> None:
    node = node_group.add_node()
    node_group.apply("box", {**an_image(), "recovery": recovery}, annotations=SLOWLY)
    first = ready_pod(sandboxes)

    node_group.recreate_node(node)

    history.wait_for_reason("Ready", "PodLost", seconds=REPORTED_SECONDS)
    if recovery == "Never":
        history.wait_for_reason("Finished", "Failed", "recovery is Never", seconds=REPORTED_SECONDS)
        assert sandboxes.pod() is None
    else:
        history.wait_for_reason("Placed", "PodLost", seconds=REPORTED_SECONDS)
        again = sandboxes.has_new_pod(first["metadata"]["uid"], seconds=REPORTED_SECONDS)
        assert attempt_of(again) == 2
        sandboxes.has_phase("Running")
