"""Tests which node reports the operator accepts, in which order, and how they affect a node's score."""

from collections.abc import Callable
from math import hypot

import pytest

from sandberth.kube import names
from tests.integration.support.harness import Object, Objects, OperatorProgram, wait_for
from tests.integration.support.manual_reporter import ManualReporter
from tests.integration.support.node_group import NodeGroup, condition

pytestmark = pytest.mark.integration
Flags = Callable[..., None]
OPTIMISTIC = "sandbox_placement_optimistic_resource_accounting"
RECONCILED = "sandbox_placement_id_reconciliation"


@pytest.fixture
def reporter(node_group: NodeGroup, objects: Objects, operator: OperatorProgram) -> ManualReporter:
    return ManualReporter(node_group, objects, operator)


def _candidate(node_group: NodeGroup, name: str) -> Object:
    """Run one more Sandbox, and return the best candidate node from its placement record."""
    node_group.apply(name)
    candidate: Object = node_group.running(name)["placement"]["candidates"][0]
    return candidate


@pytest.mark.main_path
def test_node_score_includes_the_reported_allocation_and_usage(
    node_group: NodeGroup, reporter: ManualReporter, flags: Flags
) -> None:
    flags(best_of_k_projected_usage="false")  # The score then has no usage term.
    node = node_group.add_node()
    reporter.report(node, 1, 1, "2", used={"cpu": "3", "memory": "1Gi"}, pods=2)

    node_group.apply("box")
    status = node_group.running("box")

    candidate = status["placement"]["candidates"][0]
    assert candidate["accounted"] == "2"
    assert candidate["score"] == round(hypot((1 + 2 + 0.5 * 3) / (4 * 4), 2 / 16), 6)
    assert candidate["reportAgeSeconds"] >= 0
    assert "no fresh report" not in condition(status, "Placed")["message"]


@pytest.mark.main_path
def test_node_report_is_accepted_only_if_it_has_a_later_reporter_start_or_the_same_start_and_a_higher_number(
    node_group: NodeGroup, reporter: ManualReporter, flags
) -> None:
    flags(sandbox_placement_optimistic_resource_accounting="false")
    node = node_group.add_node(cpu="16", memory="64Gi")
    steps = [
        ((1, 5, "2"), "taken", "2"),
        ((1, 4, "3"), "outdated", "2"),
        ((1, 6, "1"), "taken", "1"),
        ((2, 0, "4"), "taken", "4"),
        ((1, 99, "5"), "outdated", "4"),
        ((2, 1, "6"), "taken", "6"),
    ]

    seen = []
    for number, ((epoch, sequence, cpu), outcome, _) in enumerate(steps):
        reporter.report(node, epoch, sequence, cpu, outcome)
        seen.append(_candidate(node_group, f"box-{number}")["accounted"])

    assert seen == [expected for _, _, expected in steps]


def test_node_report_with_a_different_node_uid_is_ignored(node_group: NodeGroup, reporter: ManualReporter) -> None:
    node = node_group.add_node()

    reporter.report(node, 1, 1, "3", outcome="other-node", nodeUID="00000000-0000-0000-0000-000000000001")
    candidate = _candidate(node_group, "box")

    assert candidate["accounted"] == "0"
    assert "reportAgeSeconds" not in candidate


def test_unreadable_node_report_leaves_the_previous_report_in_effect(
    node_group: NodeGroup, reporter: ManualReporter
) -> None:
    node = node_group.add_node()
    reporter.report(node, 1, 1, "2")

    reporter.report(node, 1, 2, "3", outcome="unreadable", sandboxes=["not a line"])
    reporter.report(node, 1, 3, "many", outcome="unreadable", sandboxes=[])

    assert _candidate(node_group, "box")["accounted"] == "2"


def test_report_numbering_can_start_again_from_a_lower_value_after_a_nodecapacity_is_recreated(
    node_group: NodeGroup, reporter: ManualReporter, objects: Objects
) -> None:
    node = node_group.add_node()
    reporter.report(node, 7, 7, "3")
    old = node_group.capacity(node)
    assert old is not None
    objects.delete(names.NODECAPACITY_KIND, node)
    wait_for(
        lambda: (node_group.capacity(node) or old)["metadata"]["uid"] != old["metadata"]["uid"],
        what="a new NodeCapacity",
    )

    reporter.report(node, 1, 1, "2")

    assert _candidate(node_group, "box")["accounted"] == "2"


@pytest.mark.main_path
def test_accounted_cpu_of_a_node_depends_on_the_accounting_mode(
    node_group: NodeGroup, reporter: ManualReporter, flags: Flags
) -> None:
    flags(sandbox_placement_optimistic_resource_accounting="false")
    node = node_group.add_node(cpu="16", memory="64Gi")
    node_group.foreign_pod("other", node, {"cpu": "500m"})
    wait_for(lambda: node_group.nodes_of(phases=["Running"]) == {node: 1}, what="the other pod runs")
    reporter.report(node, 1, 1, "3", sandboxes=["unknown-to-us.1 2000 1073741824"])

    metrics = [_candidate(node_group, f"metrics-{number}")["accounted"] for number in range(2)]
    flags(**{OPTIMISTIC: "true"})
    optimistic = [_candidate(node_group, f"optimistic-{number}")["accounted"] for number in range(2)]
    flags(**{RECONCILED: "true"})
    reconciled = [_candidate(node_group, f"reconciled-{number}")["accounted"] for number in range(2)]

    assert metrics == ["3", "3"]
    assert optimistic == ["5", "6"]
    # With ID reconciliation on, the node's accounted CPU includes an unrelated Pod (500m), a sandbox known only from
    # the node report (2 CPUs), and the four or five Sandboxes placed earlier (1 CPU each).
    assert reconciled == ["6500m", "7500m"]


def test_node_without_a_fresh_report_is_spared_only_while_the_other_is_lightly_loaded(
    node_group: NodeGroup, reporter: ManualReporter, flags: Flags
) -> None:
    flags(best_of_k_sample_size="all")
    fresh = node_group.add_node()
    silent = node_group.add_node()
    # A Sandbox runs on the second node, to be sure that the operator knows both.
    node_group.apply("first", placement={"preferredNode": silent})
    node_group.running("first")

    reporter.report(fresh, 1, 1, "2")
    node_group.apply("light")
    light = node_group.running("light")
    reporter.report(fresh, 1, 2, "15")
    node_group.apply("heavy")
    heavy = node_group.running("heavy")

    assert (light["nodeName"], heavy["nodeName"]) == (fresh, silent)
    assert f"the score of {silent} includes a penalty" in condition(light, "Placed")["message"]
    assert "it has no fresh report" in condition(heavy, "Placed")["message"]


def test_stale_allocation_is_left_out_of_the_score_until_a_new_one_arrives(
    node_group: NodeGroup, reporter: ManualReporter, objects: Objects, flags: Flags
) -> None:
    flags(best_of_k_projected_usage="false")  # The score then has no usage term.
    node = node_group.add_node()
    reporter.report(node, 1, 1, "2", used={"cpu": "4", "memory": "1Gi"}, intervalSeconds=0.1)

    def schedulable_reason() -> str:
        status = (node_group.capacity(node) or {}).get("status") or {}
        # Placement stops using a report when the reason of the NodeCapacity's "Schedulable" condition becomes Stale.
        # Its "Fresh" condition turns False before that, so the test cannot wait for that one.
        return str(condition(status, "Schedulable").get("reason"))

    wait_for(lambda: schedulable_reason() == "Stale", 60, "the report has grown old")
    candidate = _candidate(node_group, "box")

    # The operator ignores a stale node report and counts only the Pods that it knows from its watch.
    assert candidate["accounted"] == "0"
    assert candidate["score"] == round(hypot((1 + 0.5 * 4) / (4 * 4), 2 / 16), 6), "its usage counts for longer"
    reporter.report(node, 1, 2, "2")
    assert _candidate(node_group, "again")["accounted"] == "2"
