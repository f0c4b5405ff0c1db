"""Pending Sandboxes report why they wait, cause few writes, and are placed when capacity becomes free."""

import time
from collections.abc import Callable

import pytest

from tests.integration.conftest import NODES
from tests.integration.support.applying import an_image_spec
from tests.integration.support.harness import AuditLog, Objects, wait_for
from tests.integration.support.node_group import PENDING, NodeGroup, pod_creates

pytestmark = pytest.mark.integration
Flags = Callable[..., None]


def _let_start(node_group: NodeGroup, objects: Objects, name: str) -> None:
    """Start a Pod that an annotation keeps Pending."""
    objects.patch("Pod", name, {"metadata": {"annotations": dict.fromkeys(PENDING)}}, node_group.namespace)


@pytest.mark.smoke
def test_unplaceable_sandbox_promptly_reports_how_many_nodes_were_rejected_for_each_reason(
    node_group: NodeGroup,
) -> None:
    node_group.add_nodes(2)
    node_group.add_node(taints=[{"key": "team", "value": "a", "effect": "NoSchedule"}])
    began = time.monotonic()
    total = NODES + 3
    counted = f"0 of {total} nodes are eligible: {NODES} NodeSelectorMismatch, 2 InsufficientMemory, 1 Tainted"
    counted += "; no present node that suits it is large enough, even when empty"
    counted += ": request less memory, or add a larger node"
    counted += "; an autoscaler sees a waiting Sandbox only if the operator has --scheduler-after"

    node_group.apply("box", an_image_spec(memory="17Gi"))

    node_group.refused("box")
    assert time.monotonic() - began < 10  # On an idle machine, the Sandbox reports the reason in less than 2 seconds.
    assert node_group.refused("box", text=counted) == counted
    record = node_group.status("box")["placement"]
    assert record["rejected"] == {"NodeSelectorMismatch": NODES, "InsufficientMemory": 2, "Tainted": 1}
    assert record["sampled"] == 0
    assert "node" not in record


def test_pending_sandbox_status_is_written_only_once_while_other_pods_are_created_and_deleted(
    node_group: NodeGroup, audit: AuditLog
) -> None:
    node = node_group.add_node(memory="2Gi")
    node_group.foreign_pod("filler", node, {"memory": "1536Mi"})
    node_group.apply("first", an_image_spec(memory="256Mi"))
    # Wait for one Sandbox to run, which proves that the operator has seen the node and the filler Pod.
    node_group.running("first")
    position = audit.position()
    waiting = [f"box-{number}" for number in range(5)]
    for name in waiting:
        node_group.apply(name)
    for name in waiting:
        node_group.refused(name, text="1 InsufficientMemory")

    for number in range(15):
        node_group.foreign_pod(f"other-{number}", node, {"cpu": "100m"})
    wait_for(lambda: node_group.nodes_of(phases=["Running"]) == {node: 17}, 40, "the other pods run")
    for number in range(15):
        node_group.delete(f"other-{number}", "Pod")
    wait_for(lambda: node_group.nodes_of() == {node: 2}, 40, "the other pods have gone")
    node_group.apply("last", an_image_spec(memory="256Mi"))
    node_group.running("last")

    own = [write for write in audit.writes(position) if write.namespace == node_group.namespace]
    writes = [write for write in own if write.name in waiting]
    assert len(writes) == len(waiting), writes


@pytest.mark.smoke
def test_pending_sandbox_runs_when_a_deleted_sandbox_frees_capacity(node_group: NodeGroup) -> None:
    node_group.add_node(memory="1Gi")
    node_group.apply("first")
    node_group.running("first")
    node_group.apply("second")
    node_group.refused("second", text="1 InsufficientMemory")

    node_group.delete("first")

    node_group.running("second")


def test_pending_sandboxes_fill_a_node_when_its_max_sandboxes_limit_is_raised(node_group: NodeGroup) -> None:
    node = node_group.add_node()
    node_group.disable(node, maxSandboxes=0)
    for number in range(12):
        node_group.apply(f"box-{number}")
    wait_for(lambda: node_group.phases() == {"Pending": 12}, 40, "all wait")

    node_group.set_capacity(node, maxSandboxes=10)

    wait_for(lambda: node_group.phases() == {"Running": 10, "Pending": 2}, 40, "ten run")
    assert node_group.nodes_of() == {node: 10}


def test_pending_sandbox_runs_after_its_size_is_reduced_to_fit(node_group: NodeGroup) -> None:
    node_group.add_node(memory="1Gi")
    node_group.apply("box", an_image_spec(memory="2Gi"))
    node_group.refused("box", text="1 InsufficientMemory")

    node_group.patch_spec("box", resources={"memory": "512Mi"})

    assert node_group.running("box")["resources"] == {"cpu": "1", "memory": "512Mi"}


def test_large_pending_sandbox_does_not_block_smaller_ones(node_group: NodeGroup) -> None:
    node_group.add_node(memory="2Gi")
    node_group.apply("large", an_image_spec(memory="3Gi"))
    node_group.refused("large", text="1 InsufficientMemory")

    node_group.apply("small")

    node_group.running("small")


def test_sixty_pending_sandboxes_run_as_capacity_frees_up_without_overfilling_the_node(
    node_group: NodeGroup, audit: AuditLog
) -> None:
    node = node_group.add_node(cpu="1")  # Four Sandboxes fit on the node at a time.
    ends = {"kwok.sandberth.test/exit": "0", "kwok.sandberth.test/exit-after": "20ms"}
    position = audit.position()
    for number in range(4):
        node_group.apply(f"first-{number}")
    node_group.running(*(f"first-{number}" for number in range(4)))
    for number in range(60):
        node_group.apply(f"box-{number}", annotations=ends)
    wait_for(lambda: node_group.phases() == {"Running": 4, "Pending": 60}, 60, "sixty wait")
    most = node_group.nodes_of()[node]

    def all_done() -> bool:
        nonlocal most
        most = max(most, node_group.nodes_of()[node])
        return node_group.phases() == {"Succeeded": 60}

    for number in range(4):
        node_group.delete(f"first-{number}")
    wait_for(all_done, 180, "all sixty have run")

    assert most == 4
    assert pod_creates(audit, node_group.namespace, position) == [201] * 64


# --- the limit on starting Sandboxes ---


@pytest.mark.smoke
def test_starting_limit_flag_caps_how_many_sandboxes_start_on_a_node_at_once(
    node_group: NodeGroup, objects: Objects, flags: Flags
) -> None:
    flags(best_of_k_too_many_starting="true", max_starting_instances_per_node="2")
    node = node_group.add_node()
    for name in ("one", "two"):
        node_group.apply(name, annotations=PENDING)
        wait_for(lambda name=name: node_group.status(name).get("phase") == "Starting", what=f"{name} starts")
    node_group.apply("three")
    node_group.refused("three", text="1 TooManyStarting")

    _let_start(node_group, objects, "one")

    assert node_group.running("three")["nodeName"] == node
    assert node_group.status("two")["phase"] == "Starting"


def test_nodecapacity_can_override_the_cap_on_starting_sandboxes_for_its_node(
    node_group: NodeGroup, flags: Flags
) -> None:
    flags(best_of_k_too_many_starting="true", max_starting_instances_per_node="5")
    node = node_group.add_node()
    node_group.limit(node, maxStarting=1)
    node_group.apply("one", annotations=PENDING)
    node_group.placed("one")
    node_group.apply("two", annotations=PENDING)
    node_group.refused("two", text="1 TooManyStarting")

    node_group.set_capacity(node, maxStarting=2)

    node_group.placed("two")


def test_pending_sandbox_is_placed_once_the_cap_on_starting_sandboxes_is_turned_off(
    node_group: NodeGroup, flags: Flags
) -> None:
    flags(best_of_k_too_many_starting="true", max_starting_instances_per_node="1")
    node = node_group.add_node()
    node_group.limit(node, maxStarting=1)
    node_group.apply("one", annotations=PENDING)
    node_group.placed("one")
    node_group.apply("two", annotations=PENDING)
    node_group.refused("two", text="1 TooManyStarting")

    flags(best_of_k_too_many_starting="false")

    node_group.placed("two")
