"""Tests `schedulerName: sandberth` with the real kube-scheduler, on one idle node and two busy ones.

On a slow machine some requests exceed kube-scheduler's timeout. So no test needs one particular request to succeed.
"""

import json
import os
import signal
import subprocess
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import yaml

from sandberth.kube import names
from sandberth.kube.names import DEFAULT_SCHEDULER
from sandberth.lab.cluster import services
from sandberth.lab.cluster.local import LocalCluster
from sandberth.lab.cluster.places import cache_directory
from tests.integration.conftest import ROOT, Kubectl, temporary_namespace
from tests.integration.support.harness import Object, Objects, operator_program, wait_for
from tests.integration.support.manual_reporter import ManualReporter
from tests.integration.support.node_group import NodeGroup, a_sized_template, condition, node_group_in
from tests.integration.support.scheduler_path import (
    HOSTNAME,
    LABELS,
    REQUIRED,
    a_claim,
    a_volume,
    near,
    no_scheduler,
    on,
)
from tests.support.exposition import value_of

pytestmark = [pytest.mark.integration, pytest.mark.versions]

OURS = names.SCHEDULER_NAME
PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
SIZE = {"cpu": "100m", "memory": "64Mi"}
SECONDS = 60
both_schedulers = pytest.mark.parametrize("scheduler", [DEFAULT_SCHEDULER, OURS])


class Pods:
    """Creates plain Pods without resource requests, and reads the metrics of `sandberth scores`."""

    def __init__(self, cluster: LocalCluster, objects: Objects, node_group: NodeGroup) -> None:
        self._cluster = cluster
        self._objects = objects
        self._node_group = node_group
        self.idle, self.busy, self.busiest = node_group.nodes

    def create(self, name: str, scheduler: str = OURS, **spec: Any) -> None:
        metadata = {"name": name, "namespace": self._node_group.namespace, "labels": LABELS}
        containers = [{"name": "main", "image": "busybox"}]
        spec = {"schedulerName": scheduler, "nodeSelector": self._node_group.selector, "containers": containers, **spec}
        self._objects.create({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})

    def place(self, count: int, scheduler: str = OURS, **spec: Any) -> Counter[str]:
        """Create Pods, and return the number of all Pods on each node once they are bound."""
        for number in range(count):
            self.create(f"pod-{number}", scheduler, **spec)
        return self.bound()

    def all(self) -> list[Object]:
        return self._objects.list("Pod", self._node_group.namespace)

    def bound(self) -> Counter[str]:
        wait_for(lambda: all(pod["spec"].get("nodeName") for pod in self.all()), SECONDS, "all Pods are bound")
        return self._node_group.nodes_of()

    def node_of(self, name: str) -> str | None:
        return self._node_group.pod(name)["spec"].get("nodeName")

    def metric(self, name: str, **labels: str) -> float | None:
        return value_of(services.metrics(self._cluster, services.SCORES), f"sandberth_{name}", **labels)

    def scored(self) -> float:
        return self.metric("scores_requests_total", outcome="scored") or 0

    def wait_until_counted(self, counts: Counter[str]) -> None:
        """Wait until each Pod counts exactly once, with 100m, on its node."""
        wanted = {node: counts[node] / 10 for node in self._node_group.nodes}

        def counted() -> dict[str, float | None]:
            return {node: self.metric("node_accounted_cpu_cores", node=node) for node in wanted}

        wait_for(
            lambda: counted() == wanted and self.metric("scores_in_progress") == 0,
            SECONDS,
            lambda: f"{counted()} is {wanted}, with none in progress",
        )


@pytest.fixture(scope="module")
def node_group(
    cluster: LocalCluster, objects: Objects, no_operator: None, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[NodeGroup]:
    operator = operator_program(cluster, tmp_path_factory.mktemp("operator"), "--scheduler-name", OURS)
    with ExitStack() as stack:
        stack.callback(operator.kill)
        stack.callback(services.stop, cluster, services.SCORES)
        stack.callback(services.stop, cluster, services.SCHEDULER)
        operator.start()
        services.start_scheduler(cluster)
        operator.wait_ready()
        namespace = stack.enter_context(temporary_namespace(f"scores-{os.getpid()}", objects))
        node_group = stack.enter_context(node_group_in(cluster, objects, namespace, operator))
        node_group.add_nodes(3, cpu="32")
        reporter = ManualReporter(node_group, objects, operator)
        pods = Pods(cluster, objects, node_group)
        for node, cpu in zip(node_group.nodes, ("0", "10", "20"), strict=True):
            reporter.write(node, 1, 1, "0", used={"cpu": cpu, "memory": "1Gi"}, intervalSeconds=3600)
        wait_for(lambda: pods.metric("node_used_cpu_cores", node=pods.busiest), SECONDS, "the reports are known")
        yield node_group


@pytest.fixture
def pods(cluster: LocalCluster, objects: Objects, node_group: NodeGroup) -> Iterator[Pods]:
    """Plain Pods for one test. After they are deleted, no CPU may remain accounted."""
    pods = Pods(cluster, objects, node_group)
    yield pods
    node_group.clear()
    pods.wait_until_counted(Counter())


@pytest.fixture
def volumes(objects: Objects, node_group: NodeGroup, pods: Pods, unique_name: str) -> Iterator[list[Object]]:
    """A PersistentVolumeClaim that waits for its first consumer. Only the two busy nodes have a volume for it."""
    name = f"data-{unique_name}"
    storage = {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": name},
        "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer",
    }
    shared = [storage, *(a_volume(f"{name}-{node}", name, node) for node in (pods.busy, pods.busiest))]
    for each in (*shared, a_claim(node_group.namespace, name, name)):
        objects.create(each)
    yield [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]
    for each in shared:
        objects.delete(each["kind"], each["metadata"]["name"])


def one_of(*nodes: str) -> Object:
    return {"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": list(nodes)}]}


# --- load ---


@pytest.mark.smoke
def test_sandberth_scheduler_puts_most_pods_of_the_example_job_on_an_idle_node_rather_than_busy_ones(
    pods: Pods, node_group: NodeGroup, kubectl: Kubectl
) -> None:
    job = yaml.safe_load((ROOT / "manifests/examples/scheduler/job.yaml").read_text())
    job["spec"]["template"]["spec"]["nodeSelector"] = node_group.selector

    kubectl("create", "-n", node_group.namespace, "-f", "-", input=json.dumps(job))
    try:
        wait_for(lambda: len(pods.all()) == 20, SECONDS, "the Job has its Pods")
        assert pods.bound()[pods.idle] >= 14
    finally:
        kubectl("delete", "-n", node_group.namespace, "job", job["metadata"]["name"])


def test_sandberth_scheduler_favours_the_less_loaded_node_when_node_affinity_prefers_two_nodes(pods: Pods) -> None:
    preference = {"weight": 1, "preference": one_of(pods.busy, pods.busiest)}

    counts = pods.place(20, affinity={"nodeAffinity": {PREFERRED: [preference]}})

    assert counts[pods.idle] == 0
    assert counts[pods.busy] >= 15


def test_sandberth_scheduler_scores_pods_created_by_kubespawner(
    cluster: LocalCluster, pods: Pods, node_group: NodeGroup
) -> None:
    folder = cache_directory() / "kubespawner"
    if not (folder / "installed.txt").exists():
        (pytest.fail if os.environ.get("CI") else pytest.skip)("KubeSpawner is missing: run make kubespawner")
    settings = {"scheduler_name": OURS, "namespace": node_group.namespace, "node_selector": node_group.selector}
    command = [folder / "bin/python", "-I", Path(__file__).with_name("spawn_notebooks.py"), json.dumps(settings)]
    before = pods.scored()

    subprocess.run(command, env={"KUBECONFIG": str(cluster.kubeconfig)}, check=True, timeout=180)

    assert [pod["spec"]["schedulerName"] for pod in pods.all()] == [OURS] * 3
    wait_for(lambda: pods.scored() > before, what="they were scored")
    pods.wait_until_counted(pods.bound())


# --- kube-scheduler's features win over load ---


@both_schedulers
def test_pvc_is_bound_on_the_node_that_the_scheduler_chose_for_its_pod(
    pods: Pods, node_group: NodeGroup, objects: Objects, volumes: list[Object], scheduler: str
) -> None:
    name = volumes[0]["persistentVolumeClaim"]["claimName"]

    (node,) = pods.place(1, scheduler, volumes=volumes)

    claim = objects.get("PersistentVolumeClaim", name, node_group.namespace) or {}
    assert claim["spec"]["volumeName"] == f"{name}-{node}"


@both_schedulers
@pytest.mark.parametrize("kind", ["nodeAffinity", "podAffinity"])
@pytest.mark.parametrize("rule", [REQUIRED, PREFERRED], ids=["required", "preferred"])
def test_affinity_to_the_busiest_node_outweighs_the_load_score(
    pods: Pods, scheduler: str, kind: str, rule: str
) -> None:
    node = one_of(pods.busiest)
    neighbour = {"labelSelector": {"matchLabels": LABELS}, "topologyKey": HOSTNAME}
    terms = {
        "nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [node]}, PREFERRED: [{"weight": 1, "preference": node}]},
        "podAffinity": {REQUIRED: [neighbour], PREFERRED: [{"weight": 1, "podAffinityTerm": neighbour}]},
    }
    pods.create("neighbour", nodeName=pods.busiest)

    assert pods.place(3, scheduler, affinity={kind: {rule: terms[kind][rule]}}) == {pods.busiest: 4}


@both_schedulers
def test_default_and_sandberth_schedulers_both_respect_required_pod_anti_affinity(
    pods: Pods, node_group: NodeGroup, scheduler: str
) -> None:
    assert pods.place(3, scheduler, affinity=near("podAntiAffinity")) == Counter(node_group.nodes)

    pods.create("fourth", scheduler, affinity=near("podAntiAffinity"))

    said = wait_for(lambda: condition(node_group.pod("fourth")["status"], "PodScheduled"), SECONDS, "a decision")
    assert "anti-affinity" in said["message"]


@both_schedulers
@pytest.mark.parametrize("rule", ["DoNotSchedule", "ScheduleAnyway"])
def test_topology_spread_gives_each_node_the_same_number_of_pods_despite_load(
    pods: Pods, node_group: NodeGroup, scheduler: str, rule: str
) -> None:
    spread = {
        "maxSkew": 1,
        "topologyKey": HOSTNAME,
        "whenUnsatisfiable": rule,
        "labelSelector": {"matchLabels": LABELS},
    }

    assert pods.place(9, scheduler, topologySpreadConstraints=[spread]) == dict.fromkeys(node_group.nodes, 3)


@both_schedulers
def test_default_and_sandberth_schedulers_both_avoid_a_node_tainted_prefer_no_schedule(
    pods: Pods, node_group: NodeGroup, objects: Objects, scheduler: str
) -> None:
    def set_taints(taints: list[Object], name: str) -> None:
        """Set a node's taints and a new label, and wait until the scheduler binds a Pod that selects the label."""
        labels = {"example.com/change": f"{name}-{scheduler}"}
        objects.patch("Node", pods.idle, {"metadata": {"labels": labels}, "spec": {"taints": taints}})
        pods.create(name, scheduler, nodeSelector=labels)
        pods.bound()

    try:
        set_taints([{"key": "example.com/spare", "effect": "PreferNoSchedule"}], "tainted")
        assert pods.place(6, scheduler)[pods.idle] == 1
    finally:
        set_taints([], "untainted")


@both_schedulers
def test_pod_with_a_scheduling_gate_is_scheduled_only_after_the_gate_is_removed(
    pods: Pods, node_group: NodeGroup, objects: Objects, scheduler: str
) -> None:
    pods.create("gated", scheduler, schedulingGates=[{"name": "example.com/quota"}])
    pods.create("later", scheduler)
    wait_for(lambda: pods.node_of("later"), SECONDS, "the later Pod is bound")
    assert pods.node_of("gated") is None

    objects.patch("Pod", "gated", {"spec": {"schedulingGates": None}}, node_group.namespace)

    assert pods.bound().total() == 2


# --- failures, and the cluster's own scheduler ---


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_extender_counts_the_pods_that_the_scheduler_bound_while_the_extender_was_down(
    cluster: LocalCluster, pods: Pods, node_group: NodeGroup, number: signal.Signals
) -> None:
    pid = services.pid(cluster, services.SCORES)

    def create(index: int) -> None:
        if index == 10:
            os.kill(pid, number)
        pods.create(f"burst-{index}")

    try:
        with ThreadPoolExecutor(3) as threads:
            list(threads.map(create, range(18)))
        assert pods.bound().total() == 18
        # The extender must not count a Pod that was created and deleted while the extender was down.
        node_group.delete("burst-17", "Pod")
        wait_for(lambda: len(pods.all()) == 17, SECONDS, "the Pod is gone")
    finally:
        if number == signal.SIGSTOP:
            os.kill(pid, signal.SIGCONT)
        services.start_scheduler(cluster)

    pods.wait_until_counted(pods.bound())
    before = pods.scored()
    pods.wait_until_counted(pods.place(5))
    wait_for(lambda: pods.scored() > before, what="kube-scheduler asks again")


def test_burst_is_spread_over_the_nodes_while_the_extender_is_down(cluster, pods):
    services.stop(cluster, services.SCORES)
    try:
        counts = pods.place(30)
    finally:
        services.start_scheduler(cluster)

    assert max(counts.values()) <= 22  # Random choices exceed this in one run of 200,000.


def test_sandberth_scheduler_has_its_own_lease_and_ignores_pods_of_the_default_scheduler(
    cluster: LocalCluster, objects: Objects, pods: Pods
) -> None:
    with no_scheduler(cluster):
        pods.create("theirs", DEFAULT_SCHEDULER)
        pods.create("ours")
        wait_for(lambda: pods.node_of("ours"), SECONDS, "our Pod is bound")
        assert pods.node_of("theirs") is None

    assert pods.bound().total() == 2
    # The test cluster's default scheduler has no leader election, so only the Sandberth scheduler holds a Lease.
    (lease,) = (each for each in objects.list("Lease") if "scheduler" in each["metadata"]["name"])
    assert (lease["metadata"]["namespace"], lease["metadata"]["name"]) == (names.NAMESPACE, "sandberth-scheduler")
    assert lease["spec"]["holderIdentity"]


# --- Sandboxes ---


def route_of(node_group: NodeGroup, name: str) -> tuple[str, str | None]:
    """Wait until a Sandbox runs; return its Pod's scheduler, and the node that the operator chose."""
    status = node_group.running(name, seconds=SECONDS)
    pod = node_group.pod(name)
    assert status["nodeName"] == pod["spec"]["nodeName"]
    return pod["spec"]["schedulerName"], pod["metadata"]["annotations"].get(names.NODE_NAME_ANNOTATION) or None


def test_sandbox_with_a_volume_is_bound_by_the_sandberth_scheduler(
    pods: Pods, node_group: NodeGroup, volumes: list[Object]
) -> None:
    node_group.apply("box", a_sized_template(SIZE, volumes=volumes))

    assert route_of(node_group, "box") == (OURS, None)
    pods.wait_until_counted(pods.bound())


def test_sandboxes_with_anti_affinity_are_bound_by_the_sandberth_scheduler(pods: Pods, node_group: NodeGroup) -> None:
    spec = a_sized_template(SIZE, affinity=near("podAntiAffinity"))
    spec["podTemplate"]["metadata"] = {"labels": LABELS}

    for name in "abc":
        node_group.apply(name, spec)

    assert [route_of(node_group, name) for name in "abc"] == [(OURS, None)] * 3
    node_group.wait_for_metric("sandboxes", dict.fromkeys(node_group.nodes, 1))
    pods.wait_until_counted(Counter(node_group.nodes))


def test_default_scheduler_binds_a_sandbox_with_anti_affinity_to_its_preferred_node(
    pods: Pods, node_group: NodeGroup
) -> None:
    node_group.apply("box", on(pods.busiest, a_sized_template(SIZE, affinity=near("podAntiAffinity"))))

    assert route_of(node_group, "box") == (DEFAULT_SCHEDULER, pods.busiest)


def test_sandbox_with_anti_affinity_avoids_a_node_whose_nodecapacity_is_unschedulable(
    pods: Pods, node_group: NodeGroup
) -> None:
    node_group.set_capacity(pods.idle, unschedulable=True)
    try:
        node_group.wait_for_metric("schedulable", {pods.idle: 0})
        node_group.apply("box", a_sized_template(SIZE, affinity=near("podAntiAffinity")))

        assert route_of(node_group, "box") == (DEFAULT_SCHEDULER, pods.busy)
    finally:
        node_group.set_capacity(pods.idle, unschedulable=None)
        node_group.wait_for_metric("schedulable", {pods.idle: 1})


def test_sandberth_scheduler_prefers_a_node_that_has_the_pods_image_even_if_it_is_slightly_busier(
    pods, node_group, objects, unique_name
):
    image = {"names": [f"docker.io/library/{unique_name}:latest"], "sizeBytes": 2 * 10**9}
    objects.patch("Node", pods.busy, {"status": {"images": [image]}}, status=True)
    # Image locality accepts an extra load of up to 8 times the Pod's size. The busy node has 10 CPUs of extra load,
    # so the Pod requests 2 CPUs, which allows 16.
    container = {"name": "main", "image": unique_name, "resources": {"requests": {"cpu": "2"}}}
    before = pods.metric("placement_images_total", presence="present")

    counts = pods.place(3, containers=[container])

    assert counts[pods.busy] >= 2
    assert pods.metric("placement_images_total", presence="present") >= before + 2
