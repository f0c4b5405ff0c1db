"""Sandboxes that need kube-scheduler: they run on the node that Best-of-K chose if possible, or else on another."""

import json
import random
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from sandberth.cluster.local import LocalCluster
from sandberth.kube import names
from tests.integration.applying import a_sandbox, a_template_spec
from tests.integration.bed import AuditLog, Object, Objects, OperatorProgram, wait_for
from tests.integration.berths import Berths, a_sized_template, berths_in, condition, pod_creates, slow_creates
from tests.integration.boxes import Boxes, attempt_of, plays, ready_pod, views_are_the_pods
from tests.integration.conftest import Kubectl
from tests.integration.history import History

pytestmark = pytest.mark.integration

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
HOSTNAME = "kubernetes.io/hostname"
LABELS = {"example.com/app": "web"}


@pytest.fixture
def boxes(objects: Objects, home: str, operator: OperatorProgram) -> Boxes:
    return Boxes(objects, home)


@pytest.fixture
def berths(cluster: LocalCluster, objects: Objects, home: str, operator: OperatorProgram) -> Iterator[Berths]:
    with berths_in(cluster, objects, home, operator) as berths:
        yield berths


@contextmanager
def no_scheduler(cluster: LocalCluster) -> Iterator[None]:
    """Stop kube-scheduler, so that Pods stay unbound."""
    cluster.stop_program("kube-scheduler", crash=True)
    try:
        yield
    finally:
        cluster.start_program("kube-scheduler")


def near(kind: str, labels: dict[str, str] | None = None, topology: str = HOSTNAME) -> Object:
    """Return a required podAffinity or podAntiAffinity to the Pods with these labels."""
    term = {"labelSelector": {"matchLabels": labels or LABELS}, "topologyKey": topology}
    return {kind: {REQUIRED: [term]}}


def scheduled(**pod_fields: Any) -> Object:
    """Return a small template that fits on any node, but that kube-scheduler must bind."""
    requests = {"cpu": "100m", "memory": "64Mi"}
    alone = near("podAntiAffinity", {"example.com/app": "no-such"})
    return a_sized_template(requests, **{"affinity": alone, **pod_fields})


def on(node: str, spec: Object) -> Object:
    return {**spec, "placement": {"preferredNode": node}}


def unbound_pod(boxes: Boxes, name: str = "box") -> Object:
    """Wait until a Sandbox is Starting, check that its Pod is not bound yet, and return the Pod."""
    boxes.has_phase("Starting", name)
    pod = boxes.pod(name)
    assert pod is not None
    assert "nodeName" not in pod["spec"]
    return pod


def chosen_node(pod: Object) -> str:
    return str(pod["metadata"]["annotations"][names.NODE_NAME_ANNOTATION])


def is_unschedulable(boxes: Boxes, text: str) -> bool:
    """Return whether the Sandbox is Pending as Unschedulable, with this text in kube-scheduler's message."""
    status = boxes.status()
    placed = condition(status, "Placed")
    return status.get("phase") == "Pending" and placed["reason"] == "Unschedulable" and text in placed["message"]


def names_of_nodes(objects: Objects) -> list[str]:
    return [node["metadata"]["name"] for node in objects.list("Node")]


# --- volumes ---


@pytest.fixture
def storage(objects: Objects, home: str) -> Iterator[str]:
    """A WaitForFirstConsumer StorageClass, with one local volume on each node."""
    name = f"local-{home}"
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


def a_volume(name: str, storage: str, node: str) -> Object:
    here = {"key": HOSTNAME, "operator": "In", "values": [node]}
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": name},
        "spec": {
            "capacity": {"storage": "1Gi"},
            "accessModes": ["ReadWriteOnce"],
            "persistentVolumeReclaimPolicy": "Delete",
            "storageClassName": storage,
            "local": {"path": "/data"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
        },
    }


def a_claim(namespace: str, storage: str, name: str = "data") -> Object:
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": name, "namespace": namespace},
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": storage,
            "resources": {"requests": {"storage": "1Gi"}},
        },
    }


def claiming(name: str = "data") -> Object:
    return a_template_spec(volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": name}}])


def test_wait_for_first_consumer_volume_is_bound_on_the_node_that_the_operator_chose(
    boxes: Boxes, objects: Objects, storage: str, audit: AuditLog, operator: OperatorProgram
) -> None:
    objects.create(a_claim(boxes.namespace, storage))
    since, slow = audit.position(), slow_creates(operator)

    boxes.apply(spec=claiming())
    pod = ready_pod(boxes)

    status = boxes.status()
    assert pod["spec"]["nodeName"] == chosen_node(pod) == status["nodeName"] == status["placement"]["node"]
    assert status["placement"]["score"] is not None
    assert "bound by kube-scheduler: volumes[0].persistentVolumeClaim" in boxes.message("Placed")
    claim = objects.get("PersistentVolumeClaim", "data", boxes.namespace) or {}
    assert claim["spec"]["volumeName"] == f"{storage}-{status['nodeName']}"
    writes = Counter((w.verb, w.resource) for w in audit.writes(since) if w.namespace == boxes.namespace)
    assert writes["create", "pods"] == 1
    more = slow_creates(operator) - slow
    assert writes["update", "sandboxes/status"] <= 2 + more
    assert sum(writes.values()) <= 3 + more


def test_sandbox_with_a_bound_local_volume_is_placed_on_the_node_of_that_volume(
    boxes: Boxes, objects: Objects, storage: str
) -> None:
    objects.create(a_claim(boxes.namespace, storage))
    boxes.apply("first", claiming())
    node = boxes.has_phase("Running", "first")["nodeName"]
    boxes.delete("first")
    wait_for(lambda: boxes.pod("first") is None, what="the first is gone")

    boxes.apply("again", claiming())

    status = boxes.has_phase("Running", "again")
    assert (status["nodeName"], status["placement"]["attempt"]) == (node, 1)
    boxes.delete_pod("again")
    wait_for(lambda: boxes.status("again").get("placement", {}).get("attempt") == 2, what="the next attempt")
    assert boxes.has_phase("Running", "again")["nodeName"] == node


def test_sandbox_names_a_missing_pvc_and_runs_once_it_exists(
    boxes: Boxes, objects: Objects, storage: str, history: History
) -> None:
    boxes.apply(spec=claiming("late"))

    history.said("Ready", "Starting", '"late" not found', seconds=40)
    wait_for(lambda: is_unschedulable(boxes, '"late" not found'), 40, "it rests")
    objects.create(a_claim(boxes.namespace, storage, "late"))

    boxes.has_phase("Running", seconds=60)


# --- affinity and spread ---


def test_sandbox_blocked_by_anti_affinity_moves_to_another_node_on_the_second_attempt(
    boxes: Boxes, berths: Berths, history: History
) -> None:
    first_node = berths.add_node()
    spec = on(first_node, scheduled(affinity=near("podAntiAffinity")))
    berths.apply("first", spec, labels=LABELS)
    assert boxes.has_phase("Running", "first")["nodeName"] == first_node
    second_node = berths.add_node()

    berths.apply("second", spec, labels=LABELS)

    history.said("Placed", "Unschedulable", "anti-affinity", "second", 30)
    status = boxes.has_phase("Running", "second")
    assert status["nodeName"] == second_node
    assert status["placement"]["attempt"] == 2
    assert f"the preferred node {first_node} was not eligible: RefusedEarlier" in boxes.message("Placed", "second")
    assert chosen_node(boxes.pod("second") or {}) == second_node
    assert boxes.one_pod_each()


def test_topology_spread_puts_sandboxes_on_different_nodes_despite_one_preferred_node(
    boxes: Boxes, objects: Objects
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
        boxes.apply(f"box-{number}", spec, metadata={"labels": LABELS})
        boxes.has_phase("Running", f"box-{number}", 60)

    assert boxes.status("box-0")["nodeName"] == node
    assert len({boxes.status(f"box-{number}")["nodeName"] for number in range(3)}) == 3
    assert boxes.one_pod_each()


def test_topology_spread_balances_sandboxes_over_the_nodes_that_they_select(
    boxes: Boxes, berths: Berths, objects: Objects
) -> None:
    nodes = berths.add_nodes(2)
    spread = {
        "maxSkew": 1,
        "topologyKey": HOSTNAME,
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": LABELS},
    }
    spec = on(nodes[0], scheduled(topologySpreadConstraints=[spread]))

    for number in range(4):
        berths.apply(f"box-{number}", spec, labels=LABELS)
        boxes.has_phase("Running", f"box-{number}", 60)

    assert boxes.status("box-0")["nodeName"] == nodes[0], "as preferred, where nothing speaks against it"
    assert Counter(boxes.status(f"box-{number}")["nodeName"] for number in range(4)) == dict.fromkeys(nodes, 2)
    assert boxes.one_pod_each()
    views_are_the_pods(objects)


@pytest.mark.soak
def test_sandbox_with_unmet_pod_affinity_reports_the_scheduler_message_and_runs_once_it_is_met(
    boxes: Boxes, berths: Berths, audit: AuditLog, objects: Objects, history: History
) -> None:
    nodes = berths.add_nodes(2)
    since = audit.position()
    berths.apply("box", scheduled(affinity=near("podAffinity")))

    words = history.said("Placed", "Unschedulable", "2 RefusedEarlier", seconds=40)
    assert "didn't match pod affinity rules" in words
    resting = next(each for each in history.statuses() if condition(each, "Placed").get("message") == words)
    assert resting["phase"] == "Pending"
    assert "nodeName" not in resting
    assert resting["placement"]["attempt"] <= 4, "few tries"
    assert pod_creates(audit, boxes.namespace, since)[:2] == [201, 201]
    wait_for(lambda: boxes.pod() is None, what="no Pod stays where it cannot be bound")

    friend = berths.foreign_pod("friend", nodes[1], {"cpu": "1m"})
    objects.patch("Pod", "friend", {"metadata": {"labels": LABELS}}, boxes.namespace)
    assert friend
    status = boxes.has_phase("Running", seconds=90)
    assert status["nodeName"] == nodes[1]


# --- unbound Pods ---


def test_unbound_pod_keeps_its_reservation_and_is_not_duplicated_after_an_operator_kill(
    boxes: Boxes, berths: Berths, cluster: LocalCluster, operator: OperatorProgram
) -> None:
    node = berths.add_node(cpu="1", memory="4Gi")
    with no_scheduler(cluster):
        berths.apply("box", a_sized_template({"cpu": "600m", "memory": "1Gi"}, affinity=near("podAntiAffinity")))
        pod = unbound_pod(boxes)
        operator.kill()
        operator.restart()

        berths.apply("other", a_sized_template({"cpu": "600m", "memory": "1Gi"}))
        berths.refused("other", text="1 InsufficientCpu")
        assert chosen_node(pod) == node
        wait_for(lambda: berths.view(node).get("accounted") == {"cpu": "600m", "memory": "1Gi"}, 40, "the view")

    running = ready_pod(boxes)
    assert running["metadata"]["uid"] == pod["metadata"]["uid"]
    assert attempt_of(running) == 1
    assert berths.view(node)["accounted"] == {"cpu": "600m", "memory": "1Gi"}
    boxes.delete()
    boxes.has_phase("Running", "other")


def test_deleting_a_sandbox_with_an_unbound_pod_removes_the_pod_and_frees_its_reservation(
    boxes: Boxes, berths: Berths, cluster: LocalCluster
) -> None:
    berths.add_node(cpu="1", memory="4Gi")
    with no_scheduler(cluster):
        berths.apply("box", a_sized_template({"cpu": "600m", "memory": "1Gi"}, affinity=near("podAntiAffinity")))
        unbound_pod(boxes)

        boxes.delete()

        wait_for(lambda: boxes.pod() is None, what="its Pod is gone")
        berths.apply("other", a_sized_template({"cpu": "600m", "memory": "1Gi"}))
        boxes.has_phase("Running", "other")


def test_pod_bound_to_another_node_than_the_chosen_one_is_accounted_there(
    boxes: Boxes, berths: Berths, cluster: LocalCluster, kubectl: Kubectl, objects: Objects
) -> None:
    nodes = berths.add_nodes(2)
    with no_scheduler(cluster):
        berths.apply("box", scheduled())
        pod = unbound_pod(boxes)
        (other,) = {*nodes} - {chosen_node(pod)}
        target = {"apiVersion": "v1", "kind": "Node", "name": other}
        binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "box"}, "target": target}
        path = f"/api/v1/namespaces/{boxes.namespace}/pods/box/binding"
        kubectl("create", "--raw", path, "-f", "-", input=json.dumps(binding))

        status = boxes.has_phase("Running")

    assert status["nodeName"] == status["placement"]["node"] == other
    assert boxes.one_pod_each()
    views_are_the_pods(objects)


def test_sandbox_moves_to_another_node_if_the_chosen_node_is_tainted_before_binding(
    boxes: Boxes, berths: Berths, cluster: LocalCluster
) -> None:
    first_node, second_node = berths.add_nodes(2)
    with no_scheduler(cluster):
        berths.apply("box", on(first_node, scheduled()))
        unbound_pod(boxes)
        berths.set_node(first_node, taints=[{"key": "example.com/away", "effect": "NoSchedule"}])

    assert boxes.has_phase("Running", seconds=60)["nodeName"] == second_node
    assert boxes.status()["placement"]["attempt"] == 2
    tolerant = scheduled(tolerations=[{"key": "example.com/away", "operator": "Exists"}])
    berths.apply("tolerant", on(first_node, tolerant))
    assert boxes.has_phase("Running", "tolerant")["nodeName"] == first_node


def test_sandbox_avoids_nodes_whose_kubelet_rejected_its_scheduler_bound_pod(
    boxes: Boxes, berths: Berths, audit: AuditLog, history: History
) -> None:
    berths.add_nodes(2)
    since = audit.position()

    berths.apply("box", scheduled(), annotations=plays(fail_reason="OutOfpods"))

    words = history.said("Placed", "NodesRefused", "2 RefusedEarlier", seconds=40)
    assert "OutOfpods" in words
    assert len(pod_creates(audit, boxes.namespace, since)) <= 6, "two, and others with growing pauses"


# --- Sandboxes that wait long for a node ---


@pytest.fixture
def handing_over(operator: OperatorProgram) -> Iterator[None]:
    """Restart the operator so that it hands an unplaceable Sandbox to kube-scheduler after one second."""
    usual = operator.command
    operator.kill()
    operator.command = [*usual, "--scheduler-after", "1"]
    operator.restart()
    yield
    operator.kill()
    operator.command = usual
    operator.restart()


def test_unplaceable_sandbox_gets_an_unschedulable_pod_that_an_autoscaler_can_see(
    boxes: Boxes, berths: Berths, handing_over: None, operator: OperatorProgram, objects: Objects
) -> None:
    berths.apply("box")
    boxes.has_reason("Placed", "NoEligibleNode")
    wait_for(boxes.pod, what="a Pod that an autoscaler sees")

    conditions: list[Object] = wait_for(
        lambda: ((boxes.pod() or {}).get("status") or {}).get("conditions") or [], what="a verdict"
    )
    pod = boxes.pod() or {}
    assert [(item["type"], item["reason"]) for item in conditions] == [("PodScheduled", "Unschedulable")]
    assert boxes.status()["phase"] == "Pending"
    operator.kill()
    operator.restart()
    node = berths.add_node()

    status = boxes.has_phase("Running", seconds=60)
    assert (status["nodeName"], status["placement"]["attempt"]) == (node, 1)
    assert (boxes.pod() or {})["metadata"]["uid"] == pod["metadata"]["uid"]
    views_are_the_pods(objects)


# --- bursts ---


def apply_many(boxes: Boxes, kubectl: Kubectl, count: int) -> None:
    items = [json.loads(a_sandbox(boxes.namespace, scheduled(), f"box-{number}")) for number in range(count)]
    kubectl("create", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))


@pytest.mark.soak
def test_hundred_sandboxes_bound_by_kube_scheduler_stay_within_the_write_budget(
    boxes: Boxes, audit: AuditLog, kubectl: Kubectl, objects: Objects, operator: OperatorProgram
) -> None:
    since, slow = audit.position(), slow_creates(operator)

    apply_many(boxes, kubectl, 100)
    boxes.all_run(100, 120)

    own = [write for write in audit.writes(since) if write.namespace == boxes.namespace]
    counts = Counter((write.verb, write.resource) for write in own)
    patches = Counter(write.name for write in own if write.resource == "sandboxes/status")
    print(f"100 Sandboxes through kube-scheduler: {dict(counts)}")
    assert set(counts) == {("create", "pods"), ("update", "sandboxes/status")}
    assert counts["create", "pods"] == 100
    assert patches.total() <= 200 + slow_creates(operator) - slow
    pods = objects.list("Pod", boxes.namespace)
    assert all(pod["spec"]["nodeName"] == chosen_node(pod) for pod in pods)
    views_are_the_pods(objects)


@pytest.mark.soak
def test_operator_killed_repeatedly_creates_one_pod_per_sandbox_bound_by_kube_scheduler(
    boxes: Boxes, operator: OperatorProgram, kubectl: Kubectl, objects: Objects
) -> None:
    rng = random.Random(5)
    apply_many(boxes, kubectl, 120)

    for _ in range(4):
        time.sleep(rng.uniform(0.05, 0.5))  # This sleep only randomises the moment of the kill.
        operator.kill()
        operator.restart()

    boxes.all_run(120, 120)
    assert boxes.one_pod_each()
    assert [attempt_of(pod) for pod in objects.list("Pod", boxes.namespace)] == [1] * 120
    views_are_the_pods(objects)


def test_node_capacity_is_not_overbooked_by_pods_waiting_to_be_bound(
    boxes: Boxes, berths: Berths, cluster: LocalCluster, kubectl: Kubectl
) -> None:
    nodes = berths.add_nodes(2, cpu="1", memory="4Gi")
    spec = a_sized_template(
        {"cpu": "400m", "memory": "64Mi"}, affinity=near("podAntiAffinity", {"example.com/app": "no"})
    )
    with no_scheduler(cluster):
        for number in range(6):
            berths.apply(f"box-{number}", spec)
        wait_for(lambda: boxes.phases() == {"Starting": 4, "Pending": 2}, 40, "two fit on each node")
        pods = objects_of(boxes)
        assert Counter(map(chosen_node, pods)) == dict.fromkeys(nodes, 2)

    wait_for(lambda: boxes.phases() == {"Running": 4, "Pending": 2}, 60, "they run where they were pinned")
    assert all(pod["spec"]["nodeName"] == chosen_node(pod) for pod in objects_of(boxes))
    waiting = [name for name in (f"box-{n}" for n in range(6)) if boxes.status(name)["phase"] == "Pending"]
    assert {condition(boxes.status(name), "Placed")["reason"] for name in waiting} == {"NoEligibleNode"}


def objects_of(boxes: Boxes) -> list[Object]:
    return boxes.objects.list("Pod", boxes.namespace)
