"""Tests how Sandboxes created between two node reports spread over two workers."""

from collections import Counter

import pytest

from tests.kind.driver import ClusterDriver, Object, a_sandbox
from tests.kind.installation import FlagsMap, held_on, report_now, wait_for_correct_totals
from tests.kind.resources import wait_until_quiet

pytestmark = pytest.mark.alone

COUNT = 12
SIZE_MILLICORES = 250


def burst(cluster: ClusterDriver, namespace: str) -> list[Object]:
    """Create Sandboxes right after both workers have reported, and return them once all are Running."""
    sandbox_names = [f"box-{number}" for number in range(COUNT)]
    wait_until_quiet(cluster, namespace)
    report_now(cluster, *cluster.workers)
    cluster.apply([a_sandbox(name, cpu=f"{SIZE_MILLICORES}m") for name in sandbox_names], namespace)
    return [cluster.wait_for_phase(name, namespace=namespace, seconds=180) for name in sandbox_names]


def spread(cluster: ClusterDriver, sandboxes: list[Object]) -> list[int]:
    """Return the number of Sandboxes on each worker."""
    counts = Counter(each["status"]["nodeName"] for each in sandboxes)
    assert counts.keys() <= set(cluster.workers)
    return [counts[worker] for worker in cluster.workers]


@pytest.mark.parametrize(
    ("flag", "view"),
    [
        ("sandbox-placement-optimistic-resource-accounting", "optimistic"),
        ("sandbox-placement-id-reconciliation", "reconciled"),
    ],
)
def test_sandboxes_created_between_two_node_reports_spread_evenly_if_the_operator_counts_its_own_placements(
    cluster: ClusterDriver, namespace: str, flags: FlagsMap, flag: str, view: str
) -> None:
    # With best-of-k-alpha at 0, node scores ignore measured CPU usage, which depends on the test machine.
    flags.set({flag: "true", "best-of-k-alpha": "0"})

    sandboxes = burst(cluster, namespace)

    assert {each["status"]["placement"]["view"] for each in sandboxes} == {view}
    first, second = (held_on(cluster, worker)[1].cpu_millicores for worker in cluster.workers)
    # The two workers may differ by one Sandbox. With optimistic accounting they may differ by two, because a node
    # report can miss a newly placed Sandbox.
    slack = 2 if view == "optimistic" else 1
    assert abs(first - second) <= slack * SIZE_MILLICORES, spread(cluster, sandboxes)
    wait_for_correct_totals(cluster)
