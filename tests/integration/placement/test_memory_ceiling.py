"""Sandboxes wait while an overcommitted node reports too much memory in use, and start when that ends."""

import pytest

from tests.integration.support.manual_reporter import ManualReporter
from tests.integration.support.node_group import a_sized_template
from tests.integration.support.pools import Pool, settled_pod
from tests.integration.support.sandboxes import Sandboxes

pytestmark = pytest.mark.integration


def bursting(node_group):
    spec = a_sized_template({"cpu": "100m", "memory": "1Gi"}, {"memory": "16Gi"})
    return spec | {"placement": {"nodeSelector": node_group.selector}}


def using(memory):
    return {"used": {"cpu": "0", "memory": memory}}


@pytest.mark.parametrize("accounting", ["true", "false"])
def test_sandboxes_start_neither_warm_nor_cold_until_the_reported_use_falls(
    node_group, objects, operator, namespace, flags, *, accounting
):
    flags(sandbox_placement_optimistic_resource_accounting=accounting)
    node = node_group.add_node(memory="10Gi", pods=2)
    reporter = ManualReporter(node_group, objects, operator)
    pool = Pool(objects, namespace, bursting(node_group), ready=2).full()
    warm = pool.pods().keys()
    reporter.report(node, 1, 1, "0", **using("9Gi"))

    node_group.apply("box", bursting(node_group))

    assert "best-of-k-memory-ceiling" in node_group.refused("box", text="1 MemoryCeiling")
    assert pool.pods().keys() == warm
    reporter.report(node, 1, 2, "0", **using("5Gi"))
    node_group.running("box")
    node_group.apply("next", bursting(node_group))
    assert settled_pod(Sandboxes(objects, namespace), "next")["metadata"]["name"] in warm
