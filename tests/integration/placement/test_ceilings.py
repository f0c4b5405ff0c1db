"""Sandboxes wait while an overcommitted node reports too much memory or CPU in use, and start when that ends."""

import json
from datetime import UTC, datetime

import pytest

from sandberth.kube import names
from tests.integration.support.applying import an_image_spec
from tests.integration.support.cli import run_command
from tests.integration.support.harness import wait_for
from tests.integration.support.manual_reporter import ManualReporter
from tests.integration.support.node_group import condition
from tests.integration.support.pools import Pool
from tests.integration.support.reports import ReporterSetup
from tests.support.exposition import value_of

pytestmark = pytest.mark.integration


def bursting(node_group):
    spec = an_image_spec(resources={"cpu": "1", "memory": "1Gi", "memoryLimit": "16Gi"})
    return spec | {"placement": {"nodeSelector": node_group.selector}}


def using(cpu="0", memory="1Gi"):
    # `explain` takes the age of a report from its timestamp.
    return {"used": {"cpu": cpu, "memory": memory}, "reportedAt": datetime.now(UTC).isoformat()}


@pytest.mark.smoke
@pytest.mark.parametrize("accounting", ["true", "false"])
@pytest.mark.parametrize(
    ("flag", "reason", "high"),
    [
        ("best-of-k-memory-ceiling", "MemoryCeiling", {"memory": "9Gi"}),
        ("best-of-k-cpu-ceiling", "CpuCeiling", {"cpu": "3900m"}),
    ],
)
def test_sandboxes_start_neither_warm_nor_cold_until_the_reported_use_falls(
    node_group, objects, operator, namespace, flags, *, cluster, accounting, flag, reason, high
):
    flags(sandbox_placement_optimistic_resource_accounting=accounting, **{flag: "80"})
    node = node_group.add_node(cpu="4", memory="10Gi", pods=3)
    # This Pod's request makes the first Sandbox overcommit the node's CPU.
    ReporterSetup(cluster, objects).add_pod(namespace, "other", node, "3500m")
    reporter = ManualReporter(node_group, objects, operator)
    reporter.report(node, 1, 1, "0", **using())
    pool = Pool(objects, namespace, bursting(node_group), ready=2).full()
    warm = pool.pods().keys()
    reporter.report(node, 1, 2, "0", **using(**high))

    node_group.apply("box", bursting(node_group))

    assert flag in node_group.refused("box", text=f"1 {reason}")
    assert f"raise the flag {flag}" in explain(cluster, namespace, "box", "-o", "json")
    (obstacle,) = ceilings_in(json.loads(explain(cluster, namespace, "box", "-o", "json")))
    assert obstacle["lacking"].startswith("it is expected to use about 1")
    assert obstacle["lacking"] in node_group.refused("box")
    assert pool.pods().keys() == warm
    reporter.report(node, 1, 3, "0", **using())
    node_group.running("box")
    node_group.apply("next", bursting(node_group))
    assert node_group.running("next")["podName"] in warm


def test_busy_sandbox_shows_in_explain_and_in_its_nodes_condition(node_group, objects, operator, namespace, cluster):
    def saturated():
        return condition(node_group.capacity(node)["status"], "CpuSaturated")

    node = node_group.add_node(cpu="500m")
    node_group.apply("box")
    node_group.running("box")
    attempt_id = objects.get("Pod", "box", namespace)["metadata"]["labels"][names.ATTEMPT_LABEL]
    reporter = ManualReporter(node_group, objects, operator)

    reporter.report(node, 1, 1, "1", sandboxCpu={attempt_id: 450}, **using(cpu="490m"))

    assert wait_for(saturated, what="the node is saturated")["status"] == "True"
    assert value_of(operator.metrics(), "sandberth_node_cpu_saturated", node=node) == 1
    assert "it used 450m, with a size of 1." in explain(cluster, namespace, "box")
    assert json.loads(explain(cluster, namespace, "box", "-o", "json"))["cpu"] == {"used": "450m", "size": "1"}
    reporter.report(node, 1, 2, "1", **using())
    wait_for(lambda: not saturated(), what="the condition is gone")


def ceilings_in(explanation):
    return [each for each in explanation["now"]["passedOver"] if each["reason"].endswith("Ceiling")]


def explain(cluster, namespace, *arguments):
    return run_command(cluster.kubeconfig, "explain", "-n", namespace, *arguments).stdout
