"""Tests what happens to Sandboxes when a worker node is cordoned, drained and uncordoned with `kubectl`."""

from collections.abc import Iterator

import pytest

from sandberth.kube import names
from tests.kind.driver import ClusterDriver, a_sandbox
from tests.kind.installation import OPERATOR, FlagsMap, condition, operator_nodes, roll_out, wait_for_correct_totals

pytestmark = [pytest.mark.alone, pytest.mark.soak]


@pytest.fixture
def worker(cluster: ClusterDriver) -> Iterator[str]:
    """The worker on which the operator runs. It is uncordoned after the test."""
    worker = max(cluster.workers, key=lambda each: each in operator_nodes(cluster))
    yield worker
    cluster.kubectl("uncordon", worker)
    cluster.kubectl("rollout", "status", "deployment/coredns", "--namespace", "kube-system", "--timeout=120s")
    cluster.wait(lambda: condition(cluster, worker, "Schedulable")[0] == "True", f"{worker} is in service again")


def test_cordoned_node_gets_no_sandboxes_until_it_is_uncordoned(
    cluster: ClusterDriver, namespace: str, flags: FlagsMap, worker: str
) -> None:
    flags.set({"sandbox-placement-id-reconciliation": "true", "best-of-k-alpha": "0"})
    cluster.apply(a_sandbox("before", placement={"preferredNode": worker}), namespace)
    cluster.wait_for_phase("before", namespace=namespace, seconds=120)

    cluster.kubectl("cordon", worker)
    cluster.wait(
        lambda: condition(cluster, worker, "Schedulable") == ("False", "Cordoned"), f"{worker} counts as cordoned"
    )
    during = [f"during-{number}" for number in range(3)]
    cluster.apply([a_sandbox(name, cpu="500m", placement={"preferredNode": worker}) for name in during], namespace)
    cordoned = [cluster.wait_for_phase(name, namespace=namespace, seconds=120)["status"] for name in during]
    cluster.kubectl("uncordon", worker)
    cluster.wait(lambda: condition(cluster, worker, "Schedulable")[0] == "True", f"{worker} is in service again")
    cluster.apply(a_sandbox("after"), namespace)
    after = cluster.wait_for_phase("after", namespace=namespace, seconds=120)["status"]

    (other,) = set(cluster.workers) - {worker}
    assert {status["nodeName"] for status in cordoned} == {other}
    placed = [next(each for each in status["conditions"] if each["type"] == "Placed") for status in cordoned]
    assert all(f"the preferred node {worker} was not eligible: Cordoned" in each["message"] for each in placed)
    assert all(status["placement"]["rejected"]["Cordoned"] == 1 for status in cordoned)
    assert cluster.node_of("before", namespace) == worker
    assert after["nodeName"] == worker  # The uncordoned worker is chosen because its load is by far the lowest.


def test_drain_recreates_or_fails_sandboxes_according_to_their_recovery_policy(
    cluster: ClusterDriver, namespace: str, worker: str
) -> None:
    recoveries = {"moves-1": "Recreate", "moves-2": "Recreate", "ends": "Never"}
    placement = {"preferredNode": worker}
    cluster.apply([a_sandbox(name, placement=placement, recovery=each) for name, each in recoveries.items()], namespace)
    for name in recoveries:
        assert cluster.wait_for_phase(name, namespace=namespace, seconds=120)["status"]["nodeName"] == worker
    uids = {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in cluster.list("Pod", namespace)}

    # `kubectl drain` needs no --force, because a Sandbox's Pod has a controller.
    drain = ("drain", worker, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=180s")
    cluster.kubectl(*drain, timeout_seconds=200)

    (other,) = set(cluster.workers) - {worker}
    roll_out(cluster, f"deployment/{OPERATOR}")  # Wait for the operator, because the drain may have evicted it too.
    for name in ("moves-1", "moves-2"):
        cluster.wait(lambda name=name: cluster.node_of(name, namespace) == other, f"{name} moved", 120, namespace)
        status = cluster.wait_for_phase(name, namespace=namespace, seconds=120)["status"]
        assert status["placement"]["attempt"] == 2
    ended = cluster.wait_for_phase("ends", names.Phase.FAILED, namespace, 120)["status"]
    finished = next(each for each in ended["conditions"] if each["type"] == "Finished")
    # The message of the "Finished" condition depends on how much of the Pod's eviction the operator saw.
    # The drain may have evicted the operator too.
    assert finished["message"] in {
        f"the Pod was lost on {worker}, and recovery is Never: EvictionByEvictionAPI",
        f"the Pod on {worker} is gone, and recovery is Never: EvictionByEvictionAPI",
        f"the Pod on {worker} is gone, and recovery is Never",
    }
    pods = {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in cluster.list("Pod", namespace)}
    assert pods.keys() == {"moves-1", "moves-2"}
    assert not set(pods.values()) & set(uids.values())
    wait_for_correct_totals(cluster)
