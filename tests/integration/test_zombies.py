"""Zombies are Sandboxes that a node still runs after their Pods are gone. The operator counts and logs them."""

from collections.abc import Iterator

import pytest

from sandberth.cluster.local import LocalCluster
from sandberth.kube import names
from tests.integration.applying import an_image_spec
from tests.integration.bed import Objects, OperatorProgram, wait_for
from tests.integration.berths import VIEW_SECONDS, Berths, berths_in
from tests.integration.hand_reporter import HandReporter

pytestmark = pytest.mark.integration


@pytest.fixture
def berths(cluster: LocalCluster, objects: Objects, operator: OperatorProgram, home: str) -> Iterator[Berths]:
    with berths_in(cluster, objects, home, operator) as made:
        yield made


def zombies(operator: OperatorProgram) -> float:
    lines = operator.metrics().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith("sandberth_zombies "))


def test_force_deleted_pod_that_its_node_still_reports_is_counted_as_a_zombie_and_logged_once(
    berths: Berths, objects: Objects, operator: OperatorProgram
) -> None:
    node = berths.add_node()
    berths.apply("box", an_image_spec(cpu="2", memory="1Gi", recovery="Never"))
    berths.running("box")
    listed = [f"{berths.pod('box')['metadata']['labels'][names.ATTEMPT_LABEL]} 2000 1073741824"]
    reporter, numbers = HandReporter(berths, objects, operator), iter(range(1, 100))
    reporter.report(node, 1, next(numbers), "2", sandboxes=listed)
    before, logged = zombies(operator), len(operator.log.read_text())

    objects.delete("Pod", "box", berths.namespace, gracePeriodSeconds=0)
    wait_for(lambda: berths.status("box")["phase"] == "Failed", what="the loss is told")
    for _ in range(2):  # Two more reports are tolerated, because the kubelet may only be late.
        reporter.report(node, 1, next(numbers), "2", sandboxes=listed)
        assert zombies(operator) == before
    reporter.report(node, 1, next(numbers), "2", sandboxes=listed)

    assert zombies(operator) == before + 1
    wait_for(lambda: berths.view(node).get("accounted", {}).get("cpu") == "2", VIEW_SECONDS, "the view counts it")
    warnings = [line for line in operator.log.read_text()[logged:].splitlines() if "WARNING" in line and node in line]
    assert len(warnings) == 1
    assert "1 sandboxes" in warnings[0]
    reporter.report(node, 1, next(numbers), "2", sandboxes=listed)  # Another report must not cause a second warning.

    reporter.report(node, 1, next(numbers), "0", sandboxes=[])

    assert zombies(operator) == before
    wait_for(lambda: berths.view(node)["accounted"]["cpu"] == "0", VIEW_SECONDS, "the view forgets it")
    text = operator.log.read_text()[logged:]
    assert len([line for line in text.splitlines() if "WARNING" in line and node in line]) == 1


def test_force_deleted_pod_that_its_node_still_reports_does_not_block_the_next_sandbox(
    berths: Berths, objects: Objects, operator: OperatorProgram
) -> None:
    node = berths.add_node(memory="1Gi")
    berths.apply("box", an_image_spec(recovery="Never"))
    berths.running("box")
    listed = [f"{berths.pod('box')['metadata']['labels'][names.ATTEMPT_LABEL]} 1000 1073741824"]
    objects.delete("Pod", "box", berths.namespace, gracePeriodSeconds=0)
    wait_for(lambda: berths.status("box")["phase"] == "Failed", what="the loss is told")
    reporter = HandReporter(berths, objects, operator)
    for number in range(1, 5):
        reporter.report(node, 1, number, "1", sandboxes=listed)

    berths.apply("next")

    assert berths.running("next")["nodeName"] == node  # Whether a Sandbox fits depends on Pods, never on a report.
