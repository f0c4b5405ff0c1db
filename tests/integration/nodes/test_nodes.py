"""Tests that placement reacts at once to Node changes: taints, cordons, readiness, and added or recreated Nodes."""

import pytest

from tests.integration.support.applying import a_template_spec, an_image_spec
from tests.integration.support.harness import Objects, OperatorProgram, wait_for
from tests.integration.support.node_group import VIEW_SECONDS, NodeGroup, condition

pytestmark = pytest.mark.integration
NOT_READY = "kwok.sandberth.test/ready"


@pytest.mark.main_path
@pytest.mark.parametrize("effect", ["NoSchedule", "NoExecute"])
def test_tainted_node_accepts_only_sandboxes_that_tolerate_the_taint(node_group: NodeGroup, effect: str) -> None:
    node = node_group.add_node(taints=[{"key": "team", "value": "a", "effect": effect}])
    tolerations = {
        "equal": {"key": "team", "value": "a"},
        "exists": {"key": "team", "operator": "Exists", "effect": effect},
        "all": {"operator": "Exists"},
    }
    others = {
        "other-value": {"key": "team", "value": "b"},
        "other-effect": {"key": "team", "value": "a", "effect": "PreferNoSchedule"},
    }

    for name, toleration in {**tolerations, **others}.items():
        node_group.apply(name, a_template_spec(tolerations=[toleration]))
    node_group.apply("image")

    assert {node_group.running(name)["nodeName"] for name in tolerations} == {node}
    for name in (*others, "image"):
        node_group.refused(name, text="1 Tainted")


def test_pending_sandbox_is_placed_when_the_taint_is_removed(node_group: NodeGroup) -> None:
    node = node_group.add_node(taints=[{"key": "team", "value": "a", "effect": "NoSchedule"}])
    node_group.apply("box")
    node_group.refused("box", text="1 Tainted")

    node_group.set_node(node, taints=None)

    assert node_group.running("box")["nodeName"] == node


def test_prefer_no_schedule_taint_allows_placement_and_is_named_in_the_placed_condition(node_group: NodeGroup) -> None:
    node = node_group.add_node(taints=[{"key": "slow", "effect": "PreferNoSchedule"}])

    node_group.apply("box")
    status = node_group.running("box")

    assert status["nodeName"] == node
    assert condition(status, "Placed")["message"].endswith(
        "slow:PreferNoSchedule, and no node without one was eligible"
    )


def test_placed_condition_does_not_mention_a_prefer_no_schedule_taint_that_the_sandbox_tolerates(
    node_group: NodeGroup,
) -> None:
    node_group.add_node(taints=[{"key": "slow", "effect": "PreferNoSchedule"}])

    node_group.apply("box", a_template_spec(tolerations=[{"key": "slow", "operator": "Exists"}]))

    assert "not scored" not in condition(node_group.running("box"), "Placed")["message"]


@pytest.mark.main_path
def test_cordoned_node_gets_no_sandboxes_until_it_is_uncordoned(node_group: NodeGroup) -> None:
    node = node_group.add_node()
    node_group.apply("early")
    node_group.running("early")

    node_group.set_node(node, unschedulable=True)
    wait_for(lambda: node_group.node(node)["spec"].get("taints"), what="the taint that a cordon brings")
    node_group.wait_unschedulable(node)
    node_group.apply("late")
    node_group.refused("late", text="1 Cordoned")
    node_group.set_node(node, unschedulable=False)

    assert node_group.running("late")["nodeName"] == node
    assert node_group.status("early")["phase"] == "Running"


def test_not_ready_node_gets_no_sandboxes_until_it_is_ready_again(node_group: NodeGroup, objects: Objects) -> None:
    node = node_group.add_node()
    node_group.apply("early")
    node_group.running("early")

    objects.patch("Node", node, {"metadata": {"annotations": {NOT_READY: "False"}}})
    wait_for(
        lambda: condition(node_group.node(node)["status"], "Ready")["status"] == "False", what="the node is not Ready"
    )
    node_group.wait_unschedulable(node)
    node_group.apply("late")
    node_group.refused("late", text="1 NodeNotReady")
    wait_for(
        lambda: condition(node_group.status("early"), "Ready").get("reason") == "NodeUnreachable",
        what="what runs there is unreachable",
    )
    objects.patch("Node", node, {"metadata": {"annotations": {NOT_READY: None}}})

    assert node_group.running("late")["nodeName"] == node
    wait_for(lambda: condition(node_group.status("early"), "Ready")["status"] == "True", what="it is reachable again")
    assert node_group.status("early")["phase"] == "Running"


@pytest.mark.main_path
def test_pending_sandbox_is_placed_when_a_node_is_added(node_group: NodeGroup) -> None:
    node_group.apply("box")
    node_group.refused("box", text="NodeSelectorMismatch")

    node = node_group.add_node()

    assert node_group.running("box")["nodeName"] == node


@pytest.mark.main_path
def test_pending_sandbox_is_placed_when_node_allocatable_grows(node_group: NodeGroup, objects: Objects) -> None:
    node = node_group.add_node(memory="1Gi")
    node_group.apply("box", an_image_spec(memory="2Gi"))
    node_group.refused("box", text="1 InsufficientMemory")

    objects.patch("Node", node, {"status": {"allocatable": {"memory": "4Gi"}}}, status=True)

    assert node_group.running("box")["nodeName"] == node


def test_a_node_that_offers_no_cpu_is_never_chosen(node_group: NodeGroup, objects: Objects) -> None:
    node = node_group.add_node(cpu="0")

    node_group.apply("box", a_template_spec())

    node_group.refused("box", text="1 NoAllocatableCpu")
    objects.patch("Node", node, {"status": {"allocatable": {"cpu": "1"}}}, status=True)
    assert node_group.running("box")["nodeName"] == node


def test_huge_quantities_on_a_node_and_its_pods_are_accounted_without_overflow(
    node_group: NodeGroup, operator: OperatorProgram, objects: Objects
) -> None:
    node = node_group.add_node(cpu="1E", memory="1E", extended={"example.com/grain": "9E"})
    for name in ("one", "two", "three"):
        node_group.foreign_pod(name, node, {"cpu": "5E", "memory": "4E"})
    wait_for(
        lambda: node_group.view(node).get("accounted") == {"cpu": "15E", "memory": "11444091796875Mi"},
        VIEW_SECONDS,
        "the operator's view of the node",
    )

    node_group.apply("box")
    node_group.refused("box", text="1 OvercommitLimit")
    for name in ("one", "two", "three"):
        node_group.delete(name, "Pod")

    assert node_group.running("box")["nodeName"] == node
    assert operator.probe("livez") == 200


def test_node_recreated_with_the_same_name_is_treated_as_a_new_empty_node(node_group: NodeGroup) -> None:
    node = node_group.add_node(cpu="1")
    old = node_group.node(node)["metadata"]["uid"]
    sandboxes = [f"box-{number}" for number in range(4)]
    for box in sandboxes:
        node_group.apply(box, an_image_spec(recovery="Never"))
    node_group.running(*sandboxes)
    node_group.apply("waits")
    node_group.refused("waits", text="1 OvercommitLimit")

    node_group.recreate_node(node, cpu="1")

    assert node_group.running("waits", seconds=40)["nodeName"] == node
    assert node_group.node(node)["metadata"]["uid"] != old
    annotations = node_group.pod("waits")["metadata"]["annotations"]
    assert annotations["sandberth.dev/node-uid"] == node_group.node(node)["metadata"]["uid"]
    wait_for(lambda: node_group.phases() == {"Failed": 4, "Running": 1}, what="what ran on the old node is lost")
    wait_for(lambda: node_group.capacity(node), what="a NodeCapacity of the new Node")


# --- limits that the administrator sets for one node ---


@pytest.mark.main_path
def test_node_gets_no_more_sandboxes_than_its_max_sandboxes_setting(node_group: NodeGroup) -> None:
    node = node_group.add_node()
    node_group.limit(node, maxSandboxes=2)
    sandboxes = [f"box-{number}" for number in range(3)]

    for box in sandboxes[:2]:
        node_group.apply(box)
    node_group.running(*sandboxes[:2])
    node_group.apply(sandboxes[2])
    node_group.refused(sandboxes[2], text="1 TooManySandboxes")
    node_group.set_capacity(node, maxSandboxes=3)

    node_group.running(*sandboxes)


def test_node_with_an_unschedulable_nodecapacity_gets_no_sandboxes_until_it_is_enabled(node_group: NodeGroup) -> None:
    node = node_group.add_node()
    node_group.disable(node, unschedulable=True)

    node_group.apply("box")
    node_group.refused("box", text="1 Disabled")
    node_group.set_capacity(node, unschedulable=None)

    assert node_group.running("box")["nodeName"] == node


def test_pod_of_another_workload_does_not_count_towards_max_sandboxes(node_group: NodeGroup) -> None:
    node = node_group.add_node()
    node_group.limit(node, maxSandboxes=1)
    node_group.foreign_pod("other", node, {"cpu": "1"})
    wait_for(lambda: node_group.nodes_of(phases=["Running"]) == {node: 1}, what="the other pod runs")

    node_group.apply("box")

    assert node_group.running("box")["nodeName"] == node
