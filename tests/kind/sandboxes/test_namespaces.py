"""Tests filling a namespace with Sandboxes up to 400 % CPU overcommit, and then deleting the namespace."""

import math
from collections import Counter
from collections.abc import Iterator

import pytest

from sandberth.kube import names
from tests.kind.driver import ClusterDriver, Object, a_sandbox, new_namespace
from tests.kind.installation import FlagsMap, report_now, report_of, wait_for_correct_totals
from tests.kind.resources import allocatable, condition_of, described, settled, wait_until_quiet
from tests.kind.watching import Recording

pytestmark = pytest.mark.alone

COUNT = 20  # The test of namespace deletion needs at least COUNT running Sandboxes.
OVERCOMMIT = 4  # The flag best-of-k-max-overcommit defaults to 400 %.
MILLICORES = 500
MAX_PER_NODE = 60  # Stay well below the kubelet's limit of 110 Pods per node.
SECONDS = 150


@pytest.fixture(scope="module")
def namespace(cluster: ClusterDriver) -> Iterator[str]:
    """One namespace for the whole module, because the second test deletes what the first one created."""
    with new_namespace(cluster) as name:
        yield name


def numbered_sandboxes(first: int, last: int) -> list[Object]:
    return [a_sandbox(f"box-{number}", cpu=f"{MILLICORES}m", memory="16Mi") for number in range(first, last)]


def phases(cluster: ClusterDriver, namespace: str) -> Counter[str]:
    found = cluster.list(names.SANDBOX_KIND, namespace)
    return Counter(sandbox.get("status", {}).get("phase", "") for sandbox in found)


def nodes_of(cluster: ClusterDriver, namespace: str) -> Counter[str]:
    return Counter(sandbox["status"].get("nodeName", "") for sandbox in cluster.list(names.SANDBOX_KIND, namespace))


def all_run_or_wait_for_capacity(cluster: ClusterDriver, namespace: str) -> bool:
    """Return whether some Sandboxes are Running and all the others are Pending because no node fits."""
    waiting = [
        sandbox
        for sandbox in cluster.list(names.SANDBOX_KIND, namespace)
        if sandbox.get("status", {}).get("phase") == "Pending"
    ]
    explained = all(condition_of(sandbox, "Placed").get("reason") == "NoEligibleNode" for sandbox in waiting)
    return explained and set(phases(cluster, namespace)) == {"Running", "Pending"}


def test_burst_fills_workers_evenly_up_to_the_cpu_overcommit_limit_without_kubelet_rejections(
    cluster: ClusterDriver, namespace: str, flags: FlagsMap
) -> None:
    wait_until_quiet(cluster, namespace)
    flags.set({"sandbox-placement-id-reconciliation": "true", "best-of-k-alpha": "0"})
    report_now(cluster, *cluster.workers)
    available = {node: OVERCOMMIT * settled(cluster, node).cpu_millicores for node in cluster.workers}
    part = math.floor(0.75 * sum(available.values()) / MILLICORES)
    beyond = math.ceil(sum(available.values()) / MILLICORES) + 6
    assert beyond / len(cluster.workers) < MAX_PER_NODE, "raise MILLICORES for a machine of this size"

    with Recording(cluster, "Pod", namespace) as pods:
        cluster.apply(numbered_sandboxes(0, part), namespace)
        cluster.wait(lambda: phases(cluster, namespace) == {"Running": part}, f"{part} run", SECONDS, namespace)
        counts = nodes_of(cluster, namespace)
        assert set(counts) == set(cluster.workers)
        assert max(counts.values()) - min(counts.values()) <= 1, counts

        cluster.apply(numbered_sandboxes(part, beyond), namespace)
        cluster.wait(lambda: all_run_or_wait_for_capacity(cluster, namespace), "the rest waits", SECONDS, namespace)

    assert {pod["status"].get("reason") for pod in pods.versions} == {None}, "a kubelet rejected a Pod"
    assert len({pod["metadata"]["uid"] for pod in pods.versions}) == phases(cluster, namespace)["Running"], (
        "one Pod each"
    )
    for node, count in nodes_of(cluster, namespace).items():
        if node:
            # The expected number of Sandboxes differs by worker, because CoreDNS and both operator replicas may run on
            # one worker.
            assert count == available[node] // MILLICORES, "not as many as fit into four times the free CPU"
            assert count * MILLICORES > (OVERCOMMIT - 1) * allocatable(cluster, node).cpu_millicores
            assert described(cluster, node).cpu_millicores <= allocatable(cluster, node).cpu_millicores
    for sandbox in cluster.list(names.SANDBOX_KIND, namespace):
        if sandbox["status"]["phase"] == names.Phase.PENDING:
            assert "0 of 3 nodes are eligible" in condition_of(sandbox, "Placed")["message"]
            rejected = sandbox["status"]["placement"]["rejected"]
            assert rejected.get("OvercommitLimit", 0) + rejected.get("InsufficientCpu", 0) == len(cluster.workers)


def test_deleting_a_namespace_removes_its_sandboxes_and_frees_their_capacity(
    cluster: ClusterDriver, namespace: str
) -> None:
    # The previous test may have created these Sandboxes already, and applying them again is harmless.
    cluster.apply(numbered_sandboxes(0, COUNT), namespace)
    cluster.wait(lambda: phases(cluster, namespace)["Running"] >= COUNT, f"{COUNT} run", SECONDS, namespace)
    uids = {sandbox["metadata"]["uid"] for sandbox in cluster.list(names.SANDBOX_KIND, namespace)}

    cluster.kubectl("delete", "namespace", namespace, f"--timeout={SECONDS}s", timeout_seconds=SECONDS + 20)

    assert cluster.get("Namespace", namespace) is None
    left = [pod for pod in cluster.list("Pod") if pod["metadata"]["namespace"] == namespace]
    assert left == []
    wait_for_correct_totals(cluster)

    def still_reported() -> list[str]:
        lines = [line for node in cluster.workers for line in report_of(cluster, node).sandboxes]
        return [line for line in lines if line.partition(".")[0] in uids]

    report_now(cluster, *cluster.workers)
    cluster.wait(lambda: not still_reported(), "no report lists any of them")
