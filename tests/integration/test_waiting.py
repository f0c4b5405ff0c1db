"""Pending Sandboxes report why they wait, cause few writes, and are placed when capacity becomes free."""

import time
from collections.abc import Callable, Iterator

import pytest

from sandberth.cluster.local import LocalCluster
from tests.integration.applying import an_image_spec
from tests.integration.bed import AuditLog, Objects, OperatorProgram, wait_for
from tests.integration.berths import PENDING, Berths, berths_in, pod_creates
from tests.integration.conftest import NODES

pytestmark = pytest.mark.integration
Flags = Callable[..., None]


@pytest.fixture
def berths(cluster: LocalCluster, objects: Objects, operator: OperatorProgram, home: str) -> Iterator[Berths]:
    with berths_in(cluster, objects, home, operator) as made:
        yield made


def _let_start(berths: Berths, objects: Objects, name: str) -> None:
    """Start a Pod that an annotation keeps Pending."""
    objects.patch("Pod", name, {"metadata": {"annotations": dict.fromkeys(PENDING)}}, berths.namespace)


def test_unplaceable_sandbox_promptly_reports_how_many_nodes_were_rejected_for_each_reason(berths: Berths) -> None:
    berths.add_nodes(2)
    berths.add_node(taints=[{"key": "team", "value": "a", "effect": "NoSchedule"}])
    began, total = time.monotonic(), NODES + 3
    counted = f"0 of {total} nodes are eligible: {NODES} NodeSelectorMismatch, 2 InsufficientMemory, 1 Tainted"

    berths.apply("box", an_image_spec(memory="17Gi"))

    berths.refused("box")
    assert time.monotonic() - began < 10  # An idle machine needs less than 2 seconds.
    assert berths.refused("box", text=counted) == counted
    record = berths.status("box")["placement"]
    assert record["rejected"] == {"NodeSelectorMismatch": NODES, "InsufficientMemory": 2, "Tainted": 1}
    assert record["sampled"] == 0
    assert "node" not in record


def test_pending_sandbox_reports_that_its_preferred_node_does_not_exist(berths: Berths) -> None:
    berths.apply("box", an_image_spec(placement={"preferredNode": "no-such-node"}))

    assert berths.refused("box").endswith("; the preferred node no-such-node does not exist")


def test_pending_sandbox_status_is_written_only_once_while_other_pods_come_and_go(
    berths: Berths, audit: AuditLog
) -> None:
    node = berths.add_node(memory="2Gi")
    berths.foreign_pod("filler", node, {"memory": "1536Mi"})
    berths.apply("first", an_image_spec(memory="256Mi"))
    berths.running("first")  # Once this Sandbox runs, the operator has seen the node and the filler Pod.
    position = audit.position()
    waiting = [f"box-{number}" for number in range(5)]
    for name in waiting:
        berths.apply(name)
    for name in waiting:
        berths.refused(name, text="1 InsufficientMemory")

    for number in range(15):
        berths.foreign_pod(f"other-{number}", node, {"cpu": "100m"})
    wait_for(lambda: berths.nodes_of(phases=["Running"]) == {node: 17}, 40, "the other pods run")
    for number in range(15):
        berths.delete(f"other-{number}", "Pod")
    wait_for(lambda: berths.nodes_of() == {node: 2}, 40, "the other pods have gone")
    berths.apply("last", an_image_spec(memory="256Mi"))
    berths.running("last")

    own = [write for write in audit.writes(position) if write.namespace == berths.namespace]
    writes = [write for write in own if write.name in waiting]
    assert len(writes) == len(waiting), writes


def test_pending_sandbox_runs_when_a_deleted_sandbox_frees_capacity(berths: Berths) -> None:
    berths.add_node(memory="1Gi")
    berths.apply("first")
    berths.running("first")
    berths.apply("second")
    berths.refused("second", text="1 InsufficientMemory")

    berths.delete("first")

    berths.running("second")


def test_raising_max_sandboxes_places_as_many_pending_sandboxes_as_now_fit(berths: Berths) -> None:
    node = berths.add_node()
    berths.bar(node, maxSandboxes=0)
    for number in range(12):
        berths.apply(f"box-{number}")
    wait_for(lambda: berths.phases() == {"Pending": 12}, 40, "all wait")

    berths.set_capacity(node, maxSandboxes=10)

    wait_for(lambda: berths.phases() == {"Running": 10, "Pending": 2}, 40, "ten run")
    assert berths.nodes_of() == {node: 10}


def test_pending_sandbox_runs_after_its_size_is_reduced_to_fit(berths: Berths) -> None:
    berths.add_node(memory="1Gi")
    berths.apply("box", an_image_spec(memory="2Gi"))
    berths.refused("box", text="1 InsufficientMemory")

    berths.correct("box", resources={"memory": "512Mi"})

    assert berths.running("box")["resources"] == {"cpu": "1", "memory": "512Mi"}


def test_large_pending_sandbox_does_not_block_smaller_ones(berths: Berths) -> None:
    berths.add_node(memory="2Gi")
    berths.apply("large", an_image_spec(memory="3Gi"))
    berths.refused("large", text="1 InsufficientMemory")

    berths.apply("small")

    berths.running("small")


def test_sixty_pending_sandboxes_run_as_capacity_frees_up_without_overfilling_the_node(
    berths: Berths, audit: AuditLog
) -> None:
    node = berths.add_node(cpu="1")  # Four Sandboxes fit at a time.
    ends = {"kwok.sandberth.test/exit": "0", "kwok.sandberth.test/exit-after": "20ms"}
    position = audit.position()
    for number in range(4):
        berths.apply(f"first-{number}")
    berths.running(*(f"first-{number}" for number in range(4)))
    for number in range(60):
        berths.apply(f"box-{number}", annotations=ends)
    wait_for(lambda: berths.phases() == {"Running": 4, "Pending": 60}, 60, "sixty wait")
    most = berths.nodes_of()[node]

    def all_done() -> bool:
        nonlocal most
        most = max(most, berths.nodes_of()[node])
        return berths.phases() == {"Succeeded": 60}

    for number in range(4):
        berths.delete(f"first-{number}")
    wait_for(all_done, 180, "all sixty have run")

    assert most == 4
    assert pod_creates(audit, berths.namespace, position) == [201] * 64


# --- the limit on starting Sandboxes ---


def test_starting_limit_caps_how_many_sandboxes_start_on_a_node_at_once(
    berths: Berths, objects: Objects, flags: Flags
) -> None:
    flags(best_of_k_too_many_starting="true", max_starting_instances_per_node="2")
    node = berths.add_node()
    for name in ("one", "two"):
        berths.apply(name, annotations=PENDING)
        wait_for(lambda name=name: berths.status(name).get("phase") == "Starting", what=f"{name} starts")
    berths.apply("three")
    berths.refused("three", text="1 TooManyStarting")

    _let_start(berths, objects, "one")

    assert berths.running("three")["nodeName"] == node
    assert berths.status("two")["phase"] == "Starting"


def test_nodecapacity_max_starting_overrides_the_global_starting_limit(berths: Berths, flags: Flags) -> None:
    flags(best_of_k_too_many_starting="true", max_starting_instances_per_node="5")
    node = berths.add_node()
    berths.limit(node, maxStarting=1)
    berths.apply("one", annotations=PENDING)
    berths.placed("one")
    berths.apply("two", annotations=PENDING)
    berths.refused("two", text="1 TooManyStarting")

    berths.set_capacity(node, maxStarting=2)

    berths.placed("two")


def test_disabling_the_starting_limit_places_the_sandboxes_that_it_blocked(berths: Berths, flags: Flags) -> None:
    flags(best_of_k_too_many_starting="true", max_starting_instances_per_node="1")
    node = berths.add_node()
    berths.limit(node, maxStarting=1)
    berths.apply("one", annotations=PENDING)
    berths.placed("one")
    berths.apply("two", annotations=PENDING)
    berths.refused("two", text="1 TooManyStarting")

    flags(best_of_k_too_many_starting="false")

    berths.placed("two")
