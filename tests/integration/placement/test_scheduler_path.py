"""Sandboxes that need kube-scheduler: they run on the node that Best-of-K chose if possible, or else on another."""

import json
import random
import time
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest

from sandberth.kube import names
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.conftest import Kubectl
from tests.integration.support.applying import a_sandbox, a_template_spec
from tests.integration.support.harness import AuditLog, Object, Objects, OperatorProgram, wait_for
from tests.integration.support.history import History
from tests.integration.support.node_group import (
    NodeGroup,
    a_sized_template,
    condition,
    pod_creates,
    slow_creates,
)
from tests.integration.support.sandboxes import Sandboxes, attempt_of, ready_pod, simulate, wait_until_views_match_pods
from tests.integration.support.scheduler_path import HOSTNAME, LABELS, a_claim, a_volume, near, no_scheduler, on

pytestmark = [pytest.mark.integration, pytest.mark.versions]


@pytest.fixture
def sandboxes(objects: Objects, namespace: str, operator: OperatorProgram) -> Sandboxes:
    return Sandboxes(objects, namespace)


def scheduled(**pod_fields: Any) -> Object:
    """Return a small Pod template that fits on any node and needs kube-scheduler to bind it."""
    requests = {"cpu": "100m", "memory": "64Mi"}
    alone = near("podAntiAffinity", {"example.com/app": "no-such"})
    return a_sized_template(requests, **{"affinity": alone, **pod_fields})


def unbound_pod(sandboxes: Sandboxes, name: str = "box") -> Object:
    """Wait until a Sandbox is Starting, check that its Pod is not bound yet, and return the Pod."""
    sandboxes.has_phase("Starting", name)
    pod = sandboxes.pod(name)
    assert pod is not None
    assert "nodeName" not in pod["spec"]
    return pod


def chosen_node(pod: Object) -> str:
    return str(pod["metadata"]["annotations"][names.NODE_NAME_ANNOTATION])


def is_unschedulable(sandboxes: Sandboxes, text: str) -> bool:
    """Return whether the Sandbox is Pending as Unschedulable, with this text in kube-scheduler's message."""
    status = sandboxes.status()
    placed = condition(status, "Placed")
    return status.get("phase") == "Pending" and placed["reason"] == "Unschedulable" and text in placed["message"]


def names_of_nodes(objects: Objects) -> list[str]:
    return [node["metadata"]["name"] for node in objects.list("Node")]


# --- volumes ---


@pytest.fixture
def storage(objects: Objects, namespace: str) -> Iterator[str]:
    """A WaitForFirstConsumer StorageClass, with one local volume on each node."""
    name = f"local-{namespace}"
    objects.create(
        {
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": {"name": name},
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
        }
    )
    volumes = [a_volume(f"{name}-{node}", name, node) for node in names_of_nodes(objects)]
    for volume in volumes:
        objects.create(volume)
    yield name
    for volume in volumes:
        objects.delete("PersistentVolume", volume["metadata"]["name"])
    objects.delete("StorageClass", name)


def claiming(name: str = "data") -> Object:
    return a_template_spec(volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": name}}])


@pytest.mark.smoke
def test_wait_for_first_consumer_volume_is_bound_on_the_node_that_the_operator_chose(
    sandboxes: Sandboxes, objects: Objects, storage: str, audit: AuditLog, operator: OperatorProgram
) -> None:
    objects.create(a_claim(sandboxes.namespace, storage))
    since = audit.position()
    slow = slow_creates(operator)

    sandboxes.apply(spec=claiming())
    pod = ready_pod(sandboxes)

    status = sandboxes.status()
    assert pod["spec"]["nodeName"] == chosen_node(pod) == status["nodeName"] == status["placement"]["node"]
    assert status["placement"]["score"] is not None
    assert "needs kube-scheduler for volumes[0].persistentVolumeClaim" in sandboxes.message("Placed")
    claim = objects.get("PersistentVolumeClaim", "data", sandboxes.namespace) or {}
    assert claim["spec"]["volumeName"] == f"{storage}-{status['nodeName']}"
    writes = Counter((w.verb, w.resource) for w in audit.writes(since) if w.namespace == sandboxes.namespace)
    assert writes["create", "pods"] == 1
    more = slow_creates(operator) - slow
    assert writes["update", "sandboxes/status"] <= 2 + more
    assert sum(writes.values()) <= 3 + more


def test_sandbox_with_a_bound_local_volume_is_placed_on_the_node_of_that_volume(
    sandboxes: Sandboxes, objects: Objects, storage: str
) -> None:
    objects.create(a_claim(sandboxes.namespace, storage))
    sandboxes.apply("first", claiming())
    node = sandboxes.has_phase("Running", "first")["nodeName"]
    sandboxes.delete("first")
    wait_for(lambda: sandboxes.pod("first") is None, what="the first is gone")

    sandboxes.apply("again", claiming())

    status = sandboxes.has_phase("Running", "again")
    assert (status["nodeName"], status["placement"]["attempt"]) == (node, 1)
    sandboxes.delete_pod("again")
    wait_for(lambda: sandboxes.status("again").get("placement", {}).get("attempt") == 2, what="the next attempt")
    assert sandboxes.has_phase("Running", "again")["nodeName"] == node


def test_sandbox_names_a_missing_pvc_and_runs_once_it_exists(
    sandboxes: Sandboxes, objects: Objects, storage: str, history: History
) -> None:
    sandboxes.apply(spec=claiming("late"))

    history.wait_for_reason("Ready", "Starting", '"late" not found', seconds=40)
    wait_for(lambda: is_unschedulable(sandboxes, '"late" not found'), 40, "it rests")
    objects.create(a_claim(sandboxes.namespace, storage, "late"))

    sandboxes.has_phase("Running", seconds=60)


# --- affinity and spread ---


def test_sandbox_moves_to_another_node_when_anti_affinity_blocks_its_pod_on_the_preferred_node(
    sandboxes: Sandboxes, node_group: NodeGroup, history: History
) -> None:
    first_node = node_group.add_node()
    spec = on(first_node, scheduled(affinity=near("podAntiAffinity")))
    node_group.apply("first", spec, labels=LABELS)
    assert sandboxes.has_phase("Running", "first")["nodeName"] == first_node
    second_node = node_group.add_node()

    node_group.apply("second", spec, labels=LABELS)

    history.wait_for_reason("Placed", "Unschedulable", "anti-affinity", "second", 30)
    status = sandboxes.has_phase("Running", "second")
    assert status["nodeName"] == second_node
    assert status["placement"]["attempt"] == 2
    assert f"the preferred node {first_node} was not eligible: RefusedEarlier" in sandboxes.message("Placed", "second")
    assert chosen_node(sandboxes.pod("second") or {}) == second_node
    assert sandboxes.one_pod_each()


def test_topology_spread_puts_sandboxes_on_different_nodes_although_all_prefer_the_same_node(
    sandboxes: Sandboxes, objects: Objects
) -> None:
    node = names_of_nodes(objects)[0]
    spread = {
        "maxSkew": 1,
        "topologyKey": HOSTNAME,
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": LABELS},
    }
    spec = on(node, scheduled(topologySpreadConstraints=[spread]))

    for number in range(3):
        sandboxes.apply(f"box-{number}", spec, metadata={"labels": LABELS})
        sandboxes.has_phase("Running", f"box-{number}", 60)

    assert sandboxes.status("box-0")["nodeName"] == node
    assert len({sandboxes.status(f"box-{number}")["nodeName"] for number in range(3)}) == 3
    assert sandboxes.one_pod_each()


def test_topology_spread_balances_sandboxes_over_the_nodes_that_they_select(
    sandboxes: Sandboxes, node_group: NodeGroup, objects: Objects
) -> None:
    nodes = node_group.add_nodes(2)
    spread = {
        "maxSkew": 1,
        "topologyKey": HOSTNAME,
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": LABELS},
    }
    spec = on(nodes[0], scheduled(topologySpreadConstraints=[spread]))

    for number in range(4):
        node_group.apply(f"box-{number}", spec, labels=LABELS)
        sandboxes.has_phase("Running", f"box-{number}", 60)

    assert sandboxes.status("box-0")["nodeName"] == nodes[0], "as preferred, where nothing speaks against it"
    assert Counter(sandboxes.status(f"box-{number}")["nodeName"] for number in range(4)) == dict.fromkeys(nodes, 2)
    assert sandboxes.one_pod_each()
    wait_until_views_match_pods(objects)


@pytest.mark.soak
def test_sandbox_with_unmet_pod_affinity_reports_the_scheduler_message_and_runs_once_it_is_met(
    sandboxes: Sandboxes, node_group: NodeGroup, audit: AuditLog, objects: Objects, history: History
) -> None:
    nodes = node_group.add_nodes(2)
    since = audit.position()
    node_group.apply("box", scheduled(affinity=near("podAffinity")))

    words = history.wait_for_reason("Placed", "Unschedulable", "2 RefusedEarlier", seconds=40)
    assert "didn't match pod affinity rules" in words
    resting = next(each for each in history.statuses() if condition(each, "Placed").get("message") == words)
    assert resting["phase"] == "Pending"
    assert "nodeName" not in resting
    assert resting["placement"]["attempt"] <= 4, "few tries"
    assert pod_creates(audit, sandboxes.namespace, since)[:2] == [201, 201]
    wait_for(lambda: sandboxes.pod() is None, what="no Pod stays where it cannot be bound")

    friend = node_group.foreign_pod("friend", nodes[1], {"cpu": "1m"})
    objects.patch("Pod", "friend", {"metadata": {"labels": LABELS}}, sandboxes.namespace)
    assert friend
    status = sandboxes.has_phase("Running", seconds=90)
    assert status["nodeName"] == nodes[1]


# --- unbound Pods ---


def test_restarted_operator_counts_a_pod_that_is_not_bound_yet_and_does_not_duplicate_it(
    sandboxes: Sandboxes, node_group: NodeGroup, cluster: LocalCluster, operator: OperatorProgram
) -> None:
    node = node_group.add_node(cpu="1", memory="4Gi")
    with no_scheduler(cluster):
        node_group.apply("box", a_sized_template({"cpu": "600m", "memory": "1Gi"}, affinity=near("podAntiAffinity")))
        pod = unbound_pod(sandboxes)
        operator.kill()
        operator.restart()

        node_group.apply("other", a_sized_template({"cpu": "600m", "memory": "1Gi"}))
        node_group.refused("other", text="1 InsufficientCpu")
        assert chosen_node(pod) == node
        wait_for(lambda: node_group.view(node).get("accounted") == {"cpu": "600m", "memory": "1Gi"}, 40, "the view")

    running = ready_pod(sandboxes)
    assert running["metadata"]["uid"] == pod["metadata"]["uid"]
    assert attempt_of(running) == 1
    assert node_group.view(node)["accounted"] == {"cpu": "600m", "memory": "1Gi"}
    sandboxes.delete()
    sandboxes.has_phase("Running", "other")


def test_deleting_a_sandbox_with_an_unbound_pod_removes_the_pod_and_frees_its_reservation(
    sandboxes: Sandboxes, node_group: NodeGroup, cluster: LocalCluster
) -> None:
    node_group.add_node(cpu="1", memory="4Gi")
    with no_scheduler(cluster):
        node_group.apply("box", a_sized_template({"cpu": "600m", "memory": "1Gi"}, affinity=near("podAntiAffinity")))
        unbound_pod(sandboxes)

        sandboxes.delete()

        wait_for(lambda: sandboxes.pod() is None, what="its Pod is gone")
        node_group.apply("other", a_sized_template({"cpu": "600m", "memory": "1Gi"}))
        sandboxes.has_phase("Running", "other")


def test_pod_that_is_bound_to_an_unexpected_node_is_counted_on_that_node(
    sandboxes: Sandboxes, node_group: NodeGroup, cluster: LocalCluster, kubectl: Kubectl, objects: Objects
) -> None:
    nodes = node_group.add_nodes(2)
    with no_scheduler(cluster):
        node_group.apply("box", scheduled())
        pod = unbound_pod(sandboxes)
        (other,) = {*nodes} - {chosen_node(pod)}
        target = {"apiVersion": "v1", "kind": "Node", "name": other}
        binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "box"}, "target": target}
        path = f"/api/v1/namespaces/{sandboxes.namespace}/pods/box/binding"
        kubectl("create", "--raw", path, "-f", "-", input=json.dumps(binding))

        status = sandboxes.has_phase("Running")

    assert status["nodeName"] == status["placement"]["node"] == other
    assert sandboxes.one_pod_each()
    wait_until_views_match_pods(objects)


def test_sandbox_moves_to_another_node_if_the_chosen_node_is_tainted_before_binding(
    sandboxes: Sandboxes, node_group: NodeGroup, cluster: LocalCluster
) -> None:
    first_node, second_node = node_group.add_nodes(2)
    with no_scheduler(cluster):
        node_group.apply("box", on(first_node, scheduled()))
        unbound_pod(sandboxes)
        node_group.set_node(first_node, taints=[{"key": "example.com/away", "effect": "NoSchedule"}])

    assert sandboxes.has_phase("Running", seconds=60)["nodeName"] == second_node
    assert sandboxes.status()["placement"]["attempt"] == 2
    tolerant = scheduled(tolerations=[{"key": "example.com/away", "operator": "Exists"}])
    node_group.apply("tolerant", on(first_node, tolerant))
    assert sandboxes.has_phase("Running", "tolerant")["nodeName"] == first_node


def test_sandbox_that_needs_kube_scheduler_avoids_nodes_whose_kubelet_rejected_its_pod(
    sandboxes: Sandboxes, node_group: NodeGroup, audit: AuditLog, history: History
) -> None:
    node_group.add_nodes(2)
    since = audit.position()

    node_group.apply("box", scheduled(), annotations=simulate(fail_reason="OutOfpods"))

    words = history.wait_for_reason("Placed", "NodesRefused", "2 RefusedEarlier", seconds=40)
    assert "OutOfpods" in words
    assert len(pod_creates(audit, sandboxes.namespace, since)) <= 6, "two, and others with growing pauses"


# --- Sandboxes that wait long for a node ---


@pytest.fixture
def handing_over(operator: OperatorProgram) -> Iterator[None]:
    """Restart the operator so that it hands an unplaceable Sandbox to kube-scheduler after one second."""
    with operator.with_options("--scheduler-after", "1"):
        yield


def test_sandbox_that_needs_kube_scheduler_gets_an_unschedulable_pod_that_an_autoscaler_can_see(
    sandboxes: Sandboxes, node_group: NodeGroup, handing_over: None, operator: OperatorProgram, objects: Objects
) -> None:
    node_group.apply("box", scheduled())
    sandboxes.has_reason("Placed", "NoEligibleNode")
    wait_for(sandboxes.pod, what="a Pod that an autoscaler sees")

    conditions: list[Object] = wait_for(
        lambda: ((sandboxes.pod() or {}).get("status") or {}).get("conditions") or [], what="a verdict"
    )
    pod = sandboxes.pod() or {}
    assert [(item["type"], item["reason"]) for item in conditions] == [("PodScheduled", "Unschedulable")]
    assert sandboxes.status()["phase"] == "Pending"
    operator.kill()
    operator.restart()
    node = node_group.add_node()

    status = sandboxes.has_phase("Running", seconds=60)
    assert (status["nodeName"], status["placement"]["attempt"]) == (node, 1)
    assert (sandboxes.pod() or {})["metadata"]["uid"] == pod["metadata"]["uid"]
    wait_until_views_match_pods(objects)


# --- bursts ---


def apply_many(sandboxes: Sandboxes, kubectl: Kubectl, count: int) -> None:
    items = [json.loads(a_sandbox(sandboxes.namespace, scheduled(), f"box-{number}")) for number in range(count)]
    kubectl("create", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))


@pytest.mark.soak
def test_each_sandbox_that_needs_kube_scheduler_costs_one_pod_create_and_two_status_writes(
    sandboxes: Sandboxes, audit: AuditLog, kubectl: Kubectl, objects: Objects, operator: OperatorProgram
) -> None:
    since = audit.position()
    slow = slow_creates(operator)

    apply_many(sandboxes, kubectl, 100)
    sandboxes.all_run(100, 120)

    own = [write for write in audit.writes(since) if write.namespace == sandboxes.namespace]
    counts = Counter((write.verb, write.resource) for write in own)
    patches = Counter(write.name for write in own if write.resource == "sandboxes/status")
    print(f"100 Sandboxes through kube-scheduler: {dict(counts)}")
    assert set(counts) == {("create", "pods"), ("update", "sandboxes/status")}
    assert counts["create", "pods"] == 100
    assert patches.total() <= 200 + slow_creates(operator) - slow
    pods = objects.list("Pod", sandboxes.namespace)
    assert all(pod["spec"]["nodeName"] == chosen_node(pod) for pod in pods)
    wait_until_views_match_pods(objects)


@pytest.mark.soak
def test_sandboxes_that_need_kube_scheduler_get_one_pod_each_when_the_operator_is_killed_repeatedly(
    sandboxes: Sandboxes, operator: OperatorProgram, kubectl: Kubectl, objects: Objects
) -> None:
    rng = random.Random(5)
    apply_many(sandboxes, kubectl, 120)

    for _ in range(4):
        time.sleep(rng.uniform(0.05, 0.5))  # The sleep only randomises the moment at which the operator is killed.
        operator.kill()
        operator.restart()

    sandboxes.all_run(120, 120)
    assert sandboxes.one_pod_each()
    assert [attempt_of(pod) for pod in objects.list("Pod", sandboxes.namespace)] == [1] * 120
    wait_until_views_match_pods(objects)


def test_node_capacity_is_not_overbooked_by_pods_waiting_to_be_bound(
    sandboxes: Sandboxes, node_group: NodeGroup, cluster: LocalCluster, kubectl: Kubectl
) -> None:
    nodes = node_group.add_nodes(2, cpu="1", memory="4Gi")
    spec = a_sized_template(
        {"cpu": "400m", "memory": "64Mi"}, affinity=near("podAntiAffinity", {"example.com/app": "no"})
    )
    with no_scheduler(cluster):
        for number in range(6):
            node_group.apply(f"box-{number}", spec)
        wait_for(lambda: sandboxes.phases() == {"Starting": 4, "Pending": 2}, 40, "two fit on each node")
        pods = objects_of(sandboxes)
        assert Counter(map(chosen_node, pods)) == dict.fromkeys(nodes, 2)

    wait_for(lambda: sandboxes.phases() == {"Running": 4, "Pending": 2}, 60, "they run where they were pinned")
    assert all(pod["spec"]["nodeName"] == chosen_node(pod) for pod in objects_of(sandboxes))
    waiting = [name for name in (f"box-{n}" for n in range(6)) if sandboxes.status(name)["phase"] == "Pending"]
    assert {condition(sandboxes.status(name), "Placed")["reason"] for name in waiting} == {"NoEligibleNode"}


def objects_of(sandboxes: Sandboxes) -> list[Object]:
    return sandboxes.objects.list("Pod", sandboxes.namespace)
