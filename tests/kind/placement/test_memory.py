"""Tests Sandboxes that may use more memory than they reserve."""

import json
import subprocess
import sys
from math import ceil

import pytest

from sandberth import Client
from sandberth.core.quantity import whole_bytes
from sandberth.kube import names
from tests.kind.driver import IMAGE, ClusterDriver, a_sandbox
from tests.kind.installation import FlagsMap, report_now, report_of
from tests.kind.resources import allocatable, condition_of

# Holds as many bytes as its argument says until the file /dev/shm/free exists, and then keeps running.
HOARD = """
import os, signal, sys, time
signal.signal(15, lambda *_: sys.exit())
hoard = b"x" * int(sys.argv[1])
while not os.path.exists("/dev/shm/free"):
    time.sleep(0.2)
del hoard
signal.pause()
"""


def test_sandbox_may_exceed_its_memory_but_is_killed_at_its_memory_limit(
    cluster: ClusterDriver, namespace: str, client: Client
) -> None:
    for mebibytes in (300, 700):
        command = ["python3", "-c", f"b'x' * ({mebibytes} * 2**20)"]
        client.create(
            name=f"takes-{mebibytes}", image=IMAGE, command=command, cpu=1, memory="64Mi", memory_limit="512Mi"
        )

    cluster.wait_for_phase("takes-300", names.Phase.SUCCEEDED, namespace)
    killed = cluster.wait_for_phase("takes-700", names.Phase.FAILED, namespace)

    message = condition_of(killed, "Finished")["message"]
    assert "OOMKilled; its memory limit was 512Mi, so raise resources.memoryLimit" in message


def test_status_shows_what_a_sandbox_holds_beyond_its_reservation(cluster, namespace, client):
    command = ["python3", "-c", HOARD, str(165 * 2**20)]
    sandbox = client.create(image=IMAGE, command=command, cpu=1, memory="64Mi", memory_limit="512Mi").wait()

    cluster.wait(lambda: sandbox.refresh().status.held_memory == "192Mi", "two reports show it", 120, namespace)


def test_nodes_divide_the_memory_of_the_host(cluster):
    nodes = [cluster.control_plane, *cluster.workers]
    share = max(int(cluster.docker.info("MemTotal")) / len(nodes), 2 * 2**30)

    for node in nodes:
        assert allocatable(cluster, node).memory_bytes == pytest.approx(share, rel=0.1)


@pytest.mark.alone
def test_sandbox_waits_while_the_kubelet_reports_a_memory_use_above_the_ceiling(
    cluster: ClusterDriver, namespace: str, flags: FlagsMap
) -> None:
    node = cluster.workers[0]
    # Filling the node would take gigabytes, so the ceiling is set just above what it uses now.
    total = allocatable(cluster, node).memory_bytes
    on_node = {"nodeSelector": {"kubernetes.io/hostname": node}}

    def used_percent() -> float:
        report_now(cluster, node)
        used = cluster.wait(lambda: report_of(cluster, node).used, "a report with usage")
        return 100 * whole_bytes(used.memory) / total

    def placed() -> dict[str, str]:
        return condition_of(cluster.get(names.SANDBOX_KIND, "late", namespace), "Placed")

    def explained_use() -> int:
        report_now(cluster, node)
        options = ["--namespace", namespace, "--kubeconfig", cluster.kind.kubeconfig, "--output=json"]
        printed = subprocess.check_output(
            [sys.executable, "-m", "sandberth", "explain", "greedy", *options], timeout=60
        )
        memory = json.loads(printed)["memory"]
        assert memory is None or memory["reserved"] == "32Mi"
        return whole_bytes(memory["used"]) if memory else 0

    def is_placed_after_a_report() -> bool:
        report_now(cluster, node)
        return placed()["status"] == "True"

    ceiling = ceil(used_percent()) + 2
    flags.set({"sandbox-placement-optimistic-resource-accounting": "true", "best-of-k-memory-ceiling": str(ceiling)})
    size = {"cpu": "1", "memory": "32Mi", "memoryLimit": str(total)}
    command = ["python3", "-c", HOARD, str(total * 6 // 100)]
    cluster.apply(a_sandbox("greedy", command=command, resources=size, placement=on_node), namespace)
    cluster.wait_for_phase("greedy", namespace=namespace)
    cluster.wait(lambda: used_percent() > ceiling, "the reported use is above the ceiling", namespace=namespace)

    # With a similar size, it would be expected to use as much as the first, and would wait for that reason too.
    other_size = {"cpu": "50m", "memory": "8Mi", "memoryLimit": "32Mi"}
    cluster.apply(a_sandbox("late", resources=other_size, placement=on_node), namespace)

    assert cluster.wait(placed, "the operator has decided", namespace=namespace)["reason"] == "NoEligibleNode"
    assert used_percent() > ceiling
    assert "MemoryCeiling" in placed()["message"]
    # The kubelet measures a Pod less often than the whole node.
    cluster.wait(lambda: explained_use() > 0.05 * total, "the Sandbox's own use is reported", namespace=namespace)
    assert explained_use() < 0.07 * total

    cluster.exec("greedy", "touch", "/dev/shm/free", namespace=namespace)

    cluster.wait(lambda: used_percent() < ceiling, "the reported use has fallen", namespace=namespace)
    # A young Sandbox counts with the peak of similar ones, which is its own, so this takes until it has settled.
    cluster.wait(is_placed_after_a_report, "the expected use has fallen", 120, namespace=namespace)
    cluster.wait_for_phase("late", namespace=namespace)
    assert cluster.phase("greedy", namespace) == names.Phase.RUNNING
