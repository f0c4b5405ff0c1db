"""Zombies are Sandboxes that a node still runs after their Pods are gone. The operator counts and logs them."""

import pytest

from sandberth.kube import names
from tests.integration.support.applying import an_image_spec
from tests.integration.support.harness import Objects, OperatorProgram, wait_for
from tests.integration.support.manual_reporter import ManualReporter
from tests.integration.support.node_group import VIEW_SECONDS, NodeGroup

pytestmark = pytest.mark.integration


def zombies(operator: OperatorProgram) -> float:
    lines = operator.metrics().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith("sandberth_zombies "))


def test_force_deleted_pod_that_its_node_still_reports_is_counted_as_a_zombie_and_logged_once(
    node_group: NodeGroup, objects: Objects, operator: OperatorProgram
) -> None:
    node = node_group.add_node()
    node_group.apply("box", an_image_spec(cpu="2", memory="1Gi", recovery="Never"))
    node_group.running("box")
    listed = [f"{node_group.pod('box')['metadata']['labels'][names.ATTEMPT_LABEL]} 2000 1073741824"]
    reporter = ManualReporter(node_group, objects, operator)
    numbers = iter(range(1, 100))
    reporter.report(node, 1, next(numbers), "2", sandboxes=listed)
    before = zombies(operator)
    logged = len(operator.log.read_text())

    objects.delete("Pod", "box", node_group.namespace, gracePeriodSeconds=0)
    wait_for(lambda: node_group.status("box")["phase"] == "Failed", what="the Sandbox reports its lost Pod")
    # A kubelet may be slow to stop a deleted Pod, so the Pod counts as a zombie only after three node reports list it.
    for _ in range(2):
        reporter.report(node, 1, next(numbers), "2", sandboxes=listed)
        assert zombies(operator) == before
    reporter.report(node, 1, next(numbers), "2", sandboxes=listed)

    assert zombies(operator) == before + 1
    wait_for(lambda: node_group.view(node).get("accounted", {}).get("cpu") == "2", VIEW_SECONDS, "the view counts it")
    warnings = [line for line in operator.log.read_text()[logged:].splitlines() if "WARNING" in line and node in line]
    assert len(warnings) == 1
    assert "1 sandboxes" in warnings[0]
    # Another node report that lists the zombie must not cause a second warning.
    reporter.report(node, 1, next(numbers), "2", sandboxes=listed)

    reporter.report(node, 1, next(numbers), "0", sandboxes=[])

    assert zombies(operator) == before
    wait_for(lambda: node_group.view(node)["accounted"]["cpu"] == "0", VIEW_SECONDS, "the view forgets it")
    text = operator.log.read_text()[logged:]
    assert len([line for line in text.splitlines() if "WARNING" in line and node in line]) == 1


def test_force_deleted_pod_that_its_node_still_reports_does_not_block_the_next_sandbox(
    node_group: NodeGroup, objects: Objects, operator: OperatorProgram
) -> None:
    node = node_group.add_node(memory="1Gi")
    node_group.apply("box", an_image_spec(recovery="Never"))
    node_group.running("box")
    listed = [f"{node_group.pod('box')['metadata']['labels'][names.ATTEMPT_LABEL]} 1000 1073741824"]
    objects.delete("Pod", "box", node_group.namespace, gracePeriodSeconds=0)
    wait_for(lambda: node_group.status("box")["phase"] == "Failed", what="the Sandbox reports its lost Pod")
    reporter = ManualReporter(node_group, objects, operator)
    for number in range(1, 5):
        reporter.report(node, 1, number, "1", sandboxes=listed)

    node_group.apply("next")

    # Whether a Sandbox fits on a node depends on the node's Pods, never on its report.
    assert node_group.running("next")["nodeName"] == node
