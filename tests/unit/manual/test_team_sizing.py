"""Tests the figures of docs/teams.md against its rule, its example and the operator."""

import asyncio
import math
from pathlib import Path

import pytest
import yaml

from sandberth.core.quantity import whole_bytes
from sandberth.kube.api.paths import node_path
from tests.support import documents
from tests.support.virtualcluster import slower_polls, virtual_cluster
from tests.support.virtualtime import in_virtual_time

ROOT = Path(__file__).parents[3]
PAGE = ROOT / documents.TEAMS_PAGE
EXAMPLE = ROOT / "manifests/examples/teams"
POOL = yaml.safe_load((EXAMPLE / "base/pool.yaml").read_text())["spec"]
SIZE = POOL["template"]["spec"]["resources"]
TEAMS = ("team-a", "team-b")
PODS_OF_A_TEAM = 150 + POOL["ready"]
ROWS = documents.table(PAGE, "CPUs")


@pytest.mark.parametrize("team", TEAMS)
def test_quota_is_that_of_the_page_and_fits_the_agents_and_the_pool_exactly(team):
    quota = yaml.safe_load((EXAMPLE / team / "quota.yaml").read_text())["spec"]["hard"]

    assert quota == {name: value for name, value, _ in documents.table(PAGE, "quota")}
    assert int(quota["pods"]) == PODS_OF_A_TEAM
    assert int(quota["limits.cpu"]) == PODS_OF_A_TEAM * int(SIZE["cpu"])
    assert whole_bytes(quota["limits.memory"]) == PODS_OF_A_TEAM * whole_bytes(SIZE["memoryLimit"])
    assert whole_bytes(quota["requests.ephemeral-storage"]) == PODS_OF_A_TEAM * whole_bytes(SIZE["ephemeralStorage"])


@pytest.mark.parametrize(("cpus", "memory", "usage", "pods", "nodes"), ROWS)
def test_table_of_nodes_follows_from_the_sizing_rule(cpus, memory, usage, pods, nodes):
    by_cpu = int(cpus) * 4 / int(SIZE["cpu"])
    by_reservation = whole_bytes(memory) / whole_bytes(SIZE["memory"])
    by_usage = 0.8 * whole_bytes(memory) / whole_bytes(usage)
    by_limit = whole_bytes(memory) / whole_bytes(SIZE["memoryLimit"])

    least = min(by_cpu, by_reservation, max(by_usage, by_limit), 110)

    assert int(pods) == math.floor(least)
    assert int(nodes) == math.ceil(len(TEAMS) * PODS_OF_A_TEAM / int(pods))


@pytest.mark.slow
@pytest.mark.parametrize(("cpus", "memory", "usage", "pods"), [row[:4] for row in ROWS])
@in_virtual_time
async def test_operator_places_the_tables_number_once_it_has_learned_the_usage(cpus, memory, usage, pods):
    spec = {"image": "agent", "resources": SIZE}
    with slower_polls():
        async with virtual_cluster() as cluster:
            cluster.add_node("node", cpu=cpus, memory=memory)
            node = cluster.api.objects[node_path("node")]
            node["status"]["allocatable"]["ephemeral-storage"] = "1Ti"
            cluster.api.store(node_path("node"), node)
            cluster.shares["team"] = (0.1, whole_bytes(usage) / whole_bytes(SIZE["memoryLimit"]))
            for number in range(5):
                cluster.submit("team", f"early-{number}", spec)
            await asyncio.sleep(180)

            for number in range(int(pods)):
                cluster.submit("team", f"burst-{number}", spec)
            await asyncio.sleep(180)

            assert len(cluster.running()) == int(pods)
