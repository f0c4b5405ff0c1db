"""Tests that a node whose CPU is busy with Pods that request nothing is used last."""

import pytest

from tests.integration.support.manual_reporter import ManualReporter

pytestmark = pytest.mark.integration

# A node of 2 CPUs holds 8 Sandboxes of 1 CPU. These fill the idle nodes far beyond the busy node's score.
PER_NODE = 8


def test_busy_node_gets_no_sandbox_until_all_other_nodes_are_full(node_group, objects, operator):
    busy, *idle = node_group.add_nodes(3, cpu="2")
    node_group.foreign_pod("hog", busy, {})
    reporter = ManualReporter(node_group, objects, operator)
    for node, cpu in {busy: "1900m", **dict.fromkeys(idle, "0")}.items():
        reporter.report(node, 1, 1, "0", used={"cpu": cpu, "memory": "1Gi"}, intervalSeconds=3600)

    sandboxes = [f"s-{number}" for number in range(PER_NODE * len(idle))]
    for name in sandboxes:
        node_group.apply(name)
    node_group.running(*sandboxes)

    assert node_group.nodes_of() == {busy: 1, **dict.fromkeys(idle, PER_NODE)}  # The one Pod is the hog.

    node_group.apply("last")

    assert node_group.running("last")["nodeName"] == busy
