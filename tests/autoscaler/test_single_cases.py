"""What Karpenter does for a pool, in a drain, and for a Sandbox that no node holds."""

from typer.testing import CliRunner

from sandberth.cli.root import app
from sandberth.lab.cluster.kubectl import run_kubectl
from tests.integration.support.harness import wait_for
from tests.integration.support.pools import Pool
from tests.integration.support.sandboxes import Sandboxes, ready_pod, simulate

NEW_NODE_SECONDS = 120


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
        return " ".join(CliRunner().invoke(app, arguments).output.split())

    wait_for(lambda: "no instance type has enough resources" in explanation(), 60, explanation)
    assert fleet.purchases == {}


def test_sandboxes_that_wait_at_the_memory_ceiling_get_a_second_node(cluster, new_fleet, objects):
    fleet = new_fleet("ceiling")
    sandboxes = Sandboxes(objects, fleet.name)
    spec = fleet.sandbox_spec() | {"resources": {"cpu": "1", "memory": "1Gi", "memoryLimit": "4Gi"}}

    for number in range(30):
        sandboxes.apply(f"box-{number}", spec)

    sandboxes.all_run(30, NEW_NODE_SECONDS)
    assert len(fleet.purchases) == 2
    run_kubectl(cluster, "delete", "sandboxes", "--all", "--namespace", fleet.name)
    wait_for(lambda: not fleet.node_claims(), NEW_NODE_SECONDS, "no node is left")
