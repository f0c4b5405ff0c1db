"""What Karpenter buys for Sandboxes that wait at the CPU ceiling. By their requests, one node would hold them all."""

import pytest

from sandberth.lab.cluster import services
from sandberth.lab.cluster.kubectl import run_kubectl
from tests.integration.support.sandboxes import Sandboxes
from tests.integration.support.usage_reporter import usage_reported

COUNT = 8  # Each has half of a node's CPUs.


@pytest.fixture(autouse=True)
def ceiling(cluster):
    services.set_flags(cluster, {"best-of-k-cpu-ceiling": "100"})
    yield
    services.set_flags(cluster, {"best-of-k-cpu-ceiling": "0"})


@pytest.mark.parametrize(("name", "used_millicores", "min_nodes"), [("busy", 3_800, 4), ("idle", 100, 2)])
def test_first_burst_at_the_cpu_ceiling_gets_nodes(cluster, new_fleet, objects, *, name, used_millicores, min_nodes):
    fleet = new_fleet(name)
    sandboxes = Sandboxes(objects, fleet.name)

    with usage_reported(cluster, used_millicores):
        for number in range(COUNT):
            sandboxes.apply(f"box-{number}", fleet.sandbox_spec())
        sandboxes.all_run(COUNT, 240)

    print(f"\n{COUNT} {name} Sandboxes at the CPU ceiling bought {len(fleet.purchases)} nodes")
    assert min_nodes <= len(fleet.purchases) <= 4
    run_kubectl(cluster, "delete", "sandboxes", "--all", "--namespace", fleet.name)
