"""What Karpenter does for a pool, in a drain, and for a Sandbox that no node holds."""

import time

import pytest
from typer.testing import CliRunner

from sandberth.cli.commands import build_app
from sandberth.core.nodes.report import DEFAULT_INTERVAL_SECONDS
from sandberth.core.usage.pod import STEADY_AFTER_SECONDS
from sandberth.lab.cluster.kubectl import run_kubectl
from tests.integration.support.harness import wait_for
from tests.integration.support.pools import Pool
from tests.integration.support.sandboxes import Sandboxes, ready_pod, simulate

NEW_NODE_SECONDS = 120
GROWING = {"resources": {"cpu": "1", "memory": "1Gi", "memoryLimit": "4Gi"}}


def test_pool_without_nodes_buys_those_that_it_needs_and_fills(new_fleet, objects):
    fleet = new_fleet("pool")

    pool = Pool(objects, fleet.name, fleet.sandbox_spec(), ready=12)

    wait_for(lambda: pool.status().get("ready") == 12, NEW_NODE_SECONDS, lambda: f"full: {pool.status()}")
    assert len(fleet.purchases) == 2
    assert fleet.occupancy.overfilled == []


def test_drain_moves_a_sandbox_that_opted_out_of_protection_and_lets_another_finish(cluster, new_fleet, objects):
    fleet = new_fleet("drain")
    sandboxes = Sandboxes(objects, fleet.name)
    sandboxes.apply("protected", fleet.sandbox_spec())
    sandboxes.apply("movable", fleet.sandbox_spec(), annotations={"karpenter.sh/do-not-disrupt": "false"})
    sandboxes.all_run(2, NEW_NODE_SECONDS)
    (drained,) = fleet.node_claims()
    node = sandboxes.status("protected")["nodeName"]

    run_kubectl(cluster, "delete", "nodeclaim", drained, "--wait=false")

    wait_for(lambda: sandboxes.status("movable").get("nodeName") not in {None, node}, NEW_NODE_SECONDS, "it has moved")
    assert ready_pod(sandboxes, "movable")["spec"]["nodeName"] != node
    assert ready_pod(sandboxes, "protected")["spec"]["nodeName"] == node
    assert drained in fleet.node_claims()

    objects.patch("Pod", "protected", {"metadata": {"annotations": simulate(exit="0")}}, fleet.name)

    sandboxes.has_phase("Succeeded", "protected")
    wait_for(lambda: drained not in fleet.node_claims(), 60, "the drained node is gone")
    assert fleet.evicted == {"movable"}


def test_sandbox_that_no_instance_type_holds_buys_nothing_and_explain_gives_karpenters_reason(
    cluster, new_fleet, objects
):
    fleet = new_fleet("too-large")

    Sandboxes(objects, fleet.name).apply("box", fleet.sandbox_spec(memory="1Ti"))

    def explanation() -> str:
        arguments = ["explain", "box", "-n", fleet.name, "--kubeconfig", str(cluster.kubeconfig)]
        return " ".join(CliRunner().invoke(build_app(), arguments).output.split())

    wait_for(lambda: "no instance type has enough resources" in explanation(), 60, explanation)
    assert fleet.purchases == {}


def add_placeholder(fleet, objects):
    """Run a Pod that any other may preempt, as the autoscalers' manuals advise for headroom."""
    metadata = {"name": "placeholder"}
    objects.create({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": metadata, "value": -10})
    spec = fleet.pod_spec() | {"priorityClassName": "placeholder"}
    spec["containers"][0]["resources"] = {"requests": {"cpu": "100m", "memory": "1Gi"}}
    objects.create({"apiVersion": "v1", "kind": "Pod", "metadata": metadata | {"namespace": fleet.name}, "spec": spec})
    wait_for(lambda: "placeholder" in fleet.running_at, NEW_NODE_SECONDS, "the placeholder runs")


@pytest.mark.parametrize("name", ["ceiling", "placeholder"])
def test_sandboxes_that_wait_at_the_memory_ceiling_get_a_second_node(cluster, new_fleet, objects, name):
    fleet = new_fleet(name)
    sandboxes = Sandboxes(objects, fleet.name)
    if name == "placeholder":
        add_placeholder(fleet, objects)

    for number in range(30):
        sandboxes.apply(f"box-{number}", fleet.sandbox_spec() | GROWING)

    sandboxes.all_run(30, NEW_NODE_SECONDS)
    assert len(fleet.purchases) == 2
    run_kubectl(cluster, "delete", "sandboxes,pods", "--all", "--namespace", fleet.name, "--wait=false")
    wait_for(lambda: not fleet.node_claims(), NEW_NODE_SECONDS, "no node is left")


def test_pool_on_a_node_at_its_ceiling_gets_a_second_node_and_serves_again(new_fleet, objects):
    fleet = new_fleet("pool-ceiling")
    sandboxes = Sandboxes(objects, fleet.name)
    template = fleet.sandbox_spec() | {"resources": {"cpu": "1", "memory": "3Gi", "memoryLimit": "4Gi"}}
    pool = Pool(objects, fleet.name, template, ready=2)
    wait_for(lambda: pool.status().get("ready") == 2, NEW_NODE_SECONDS, lambda: f"full: {pool.status()}")
    first = set(pool.pods())
    # Until a report shows them as steady, they count at the ceiling, and would give way to the Sandboxes.
    time.sleep(STEADY_AFTER_SECONDS + 2 * DEFAULT_INTERVAL_SECONDS)

    for number in range(24):
        sandboxes.apply(f"box-{number}", fleet.sandbox_spec() | GROWING)
    sandboxes.all_run(24)

    wait_for(lambda: first.isdisjoint(pool.pods()), NEW_NODE_SECONDS, lambda: f"its Pods have moved: {pool.status()}")
    assert len(fleet.purchases) == 2
    warm = set(pool.pods())
    sandboxes.apply("claims", template)
    assert sandboxes.has_phase("Running", "claims")["podName"] in warm
