"""Tests a pool together with the memory ceiling and a changed overcommit ratio."""

import time

import pytest

from sandberth.core.quantity import whole_bytes
from sandberth.core.usage.pod import STEADY_AFTER_SECONDS
from sandberth.kube import names
from tests.kind.driver import a_sandbox
from tests.kind.installation import report_now, report_of
from tests.kind.resources import allocatable, condition_of

pytestmark = [pytest.mark.alone, pytest.mark.soak]

PERCENT_FOR_EACH = 6


def cpu_requests(pods):
    return {pod["metadata"]["uid"]: pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] for pod in pods}


@pytest.mark.timeout(600)
def test_pool_serves_all_that_fit_below_the_ceiling_and_follows_a_new_overcommit_ratio(cluster, namespace, flags):
    node = cluster.workers[0]
    total = allocatable(cluster, node).memory_bytes
    size = {"cpu": "200m", "memory": str(total * PERCENT_FOR_EACH // 100), "memoryLimit": str(total)}
    fields = {"resources": size, "placement": {"nodeSelector": {"kubernetes.io/hostname": node}}}

    def running(*, warm):
        pods = [pod for pod in cluster.list("Pod", namespace) if pod["status"]["phase"] == "Running"]
        return cpu_requests(pod for pod in pods if (names.WARM_LABEL in pod["metadata"]["labels"]) == warm)

    def placed(name):
        return condition_of(cluster.get(names.SANDBOX_KIND, name, namespace), "Placed")

    report_now(cluster, node)
    used = cluster.wait(lambda: report_of(cluster, node).used, "a report with usage")
    ceiling = round(100 * whole_bytes(used.memory) / total + 6.5 * PERCENT_FOR_EACH)
    flags.set({"best-of-k-memory-ceiling": str(ceiling)})
    spec = {"ready": 6, "template": {"spec": a_sandbox(**fields)["spec"]}}
    pool = {"apiVersion": names.API_VERSION, "kind": names.SANDBOXPOOL_KIND, "metadata": {"name": "pool"}, "spec": spec}
    cluster.apply(pool, namespace)
    cluster.wait(lambda: len(running(warm=True)) == 6, "the pool is full", namespace=namespace)
    time.sleep(STEADY_AFTER_SECONDS + 5)  # Only then do its Pods leave room that their replacements can use up.

    for number in range(7):
        cluster.apply(a_sandbox(f"agent-{number}", **fields), namespace)
        time.sleep(2)

    for number in range(6):
        cluster.wait_for_phase(f"agent-{number}", namespace=namespace)
        assert "warm start" in placed(f"agent-{number}")["message"]
    assert "MemoryCeiling" in placed("agent-6")["message"]

    cluster.kubectl("delete", "sandbox", "agent-6", "--namespace", namespace)
    cluster.wait(lambda: list(running(warm=True).values()) == ["50m"] * 6, "the pool is full", 180, namespace)
    of_sandboxes = running(warm=False)

    flags.set({"best-of-k-max-overcommit": "200"})

    cluster.wait(lambda: list(running(warm=True).values()) == ["100m"] * 6, "the pool has rolled", 240, namespace)
    assert running(warm=False) == of_sandboxes
    assert list(of_sandboxes.values()) == ["50m"] * 6
