"""Tests that a Sandbox runs wherever the same plain Pod would, whatever admission adds to it."""

import time
from contextlib import ExitStack

import pytest

from tests.integration.conftest import UNSCHEDULABLE_AFTER_SECONDS
from tests.integration.support.applying import an_image_spec
from tests.integration.support.bursts import apply_all
from tests.integration.support.cli import run_command
from tests.integration.support.harness import wait_for
from tests.integration.support.node_group import a_sized_template, pod_creates
from tests.integration.support.pools import Pool
from tests.integration.support.sandboxes import Sandboxes, simulate
from tests.integration.support.webhook import mutating_webhook

pytestmark = pytest.mark.integration
GATE = "example.com/queue"
SPREAD = [{"maxSkew": 9, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule"}]
# kube-scheduler binds the Pod of the second, so the operator sees the admitted Pod only in a dry run.
BOTH_PATHS = pytest.mark.parametrize(
    "spec",
    [an_image_spec(), a_sized_template({"cpu": "1"}, topologySpreadConstraints=SPREAD)],
    ids=["operator", "kube-scheduler"],
)


@pytest.fixture
def admission_adds(objects, namespace, kubectl, tmp_path):
    with ExitStack() as stack:

        def add(path, value, sign, **options):
            patch = [{"op": "add", "path": path, "value": value}]
            stack.enter_context(mutating_webhook(objects, namespace, tmp_path, patch, **options))
            probe = ("run", "probe", "-n", namespace, "--image=busybox", "--dry-run=server", "-o", "json")
            wait_for(lambda: sign in kubectl(*probe, check=False).stdout, what="the webhook is called")

        yield add


@pytest.mark.smoke
@BOTH_PATHS
def test_sandbox_runs_on_a_tainted_node_if_admission_adds_the_toleration(node_group, admission_adds, spec):
    node = node_group.add_node(taints=[{"key": "example.com/gpu", "effect": "NoSchedule"}])
    admission_adds("/spec/tolerations/-", {"key": "example.com/gpu", "operator": "Exists"}, "example.com/gpu")

    node_group.apply("box", spec)

    assert node_group.running("box")["nodeName"] == node


def test_burst_wastes_at_most_one_pod_if_admission_adds_a_node_selector(
    node_group, admission_adds, objects, kubectl, *, audit, operator
):
    namespace = node_group.namespace
    node_group.add_nodes(3)
    node = node_group.add_node(cpu="64", memory="256Gi", labels={"example.com/team": namespace})
    admission_adds("/spec/nodeSelector", {"example.com/team": namespace}, "example.com/team")
    sandboxes = Sandboxes(objects, namespace)
    since = audit.position()
    operator.kill()  # It then finds the whole burst at once.
    apply_all(sandboxes, kubectl, 30, {})
    operator.restart()

    sandboxes.all_run(30)

    assert node_group.nodes_of()[node] >= 29
    assert len(pod_creates(audit, namespace, since)) <= 31


def test_explain_judges_nodes_by_the_admitted_pod(node_group, admission_adds, cluster, namespace):
    node_group.add_node()
    admission_adds("/spec/nodeSelector", {"example.com/team": "elsewhere"}, "elsewhere")
    node_group.apply("box", annotations=simulate(fail_reason="NodeAffinity"))
    node_group.refused("box")

    said = run_command(cluster.kubeconfig, "explain", "box", "-n", namespace).stdout

    assert "Now: 0 of" in said


@BOTH_PATHS
def test_sandbox_gets_its_node_once_a_scheduling_gate_is_removed(node_group, admission_adds, objects, namespace, spec):
    node = node_group.add_node()
    admission_adds("/spec/schedulingGates", [{"name": GATE}], GATE)

    node_group.apply("first")
    node_group.refused("first", "SchedulingGated", GATE)
    node_group.apply("box", spec)
    wait_for(lambda: objects.get("Pod", "box", namespace), what="a Pod with the gate")
    node_group.wait_for_metric("sandboxes", {node: 0})
    objects.patch("Pod", "box", {"spec": {"schedulingGates": None}}, namespace)

    assert node_group.running("box")["placement"]["attempt"] == 1


def test_pinned_pod_outwaits_a_gate_that_dry_runs_do_not_show(node_group, admission_adds, objects, namespace):
    node = node_group.add_node()
    skips_dry_runs = "!request.dryRun || request.name == 'probe'"
    admission_adds("/spec/schedulingGates", [{"name": GATE}], GATE, condition=skips_dry_runs)

    node_group.apply("box", a_sized_template({"cpu": "1"}, topologySpreadConstraints=SPREAD))
    wait_for(lambda: "scheduling gates" in str(node_group.status("box")), what="the status names the gate")
    uid = objects.get("Pod", "box", namespace)["metadata"]["uid"]
    time.sleep(UNSCHEDULABLE_AFTER_SECONDS + 1)
    objects.patch("Pod", "box", {"spec": {"schedulingGates": None}}, namespace)

    assert node_group.running("box")["nodeName"] == node
    assert objects.get("Pod", "box", namespace)["metadata"]["uid"] == uid


def test_image_locality_uses_the_name_that_admission_gives_the_image(node_group, admission_adds, objects, namespace):
    image = f"mirror.example.com/{namespace}:1"
    node, *_ = node_group.add_nodes(6, cpu="16", memory="64Gi")
    admission_adds("/spec/containers/0/image", image, image)
    node_group.apply("first", an_image_spec() | {"placement": {"preferredNode": node}})
    node_group.running("first")

    for name in ("a", "b"):  # An image of unknown size is worth a lead of two.
        node_group.apply(name)
        assert node_group.running(name)["nodeName"] == node


@pytest.mark.versions
def test_cpu_is_divided_no_further_than_a_limit_range_allows(node_group, objects, namespace, kubectl):
    node_group.add_node()
    limits = [{"type": "Container", "min": {"cpu": "300m"}, "maxLimitRequestRatio": {"cpu": "2500m"}}]
    metadata = {"name": "usual", "namespace": namespace}
    objects.create({"apiVersion": "v1", "kind": "LimitRange", "metadata": metadata, "spec": {"limits": limits}})
    probe = ("run", "probe", "-n", namespace, "--image=busybox", "--dry-run=server")
    wait_for(lambda: kubectl(*probe, check=False).returncode, what="the LimitRange applies")

    pool = Pool(objects, namespace, an_image_spec("1") | {"placement": {"nodeSelector": node_group.selector}}, ready=1)
    pool.full()
    for cpu in ("500m", "2", "100m"):
        node_group.apply(f"cpu-{cpu}", an_image_spec(cpu))

    node_group.running("cpu-500m", "cpu-2")
    assert [node_group.container_resources(name)["requests"]["cpu"] for name in ("cpu-500m", "cpu-2")] == [
        "300m",
        "800m",
    ]
    node_group.refused("cpu-100m", "RefusedByPolicy", "is 300m, but request is 100m")
