"""When other workloads fill nodes, Sandboxes go to other nodes or wait until capacity is free."""

import pytest

from sandberth.kube import names
from tests.kind.driver import ClusterDriver, Object, a_sandbox
from tests.kind.resources import a_deployment, condition_of, settled, wait_until_quiet
from tests.kind.watching import Recording

pytestmark = pytest.mark.alone

COUNT = 4
# LEFT_MILLICORES is enough for small Pods, but not for a 1-CPU Sandbox, which requests 250m at 400 % overcommit.
LEFT_MILLICORES = 100


def a_large_sandbox(name: str) -> Object:
    return a_sandbox(name, cpu="1", memory="16Mi")


def fill(cluster: ClusterDriver, node: str, namespace: str) -> str:
    """Create a Deployment that requests nearly all of a node's free CPU, and return its name."""
    name = f"fills-{node}"
    millicores = settled(cluster, node).cpu_millicores - LEFT_MILLICORES
    cluster.apply(a_deployment(name, node, 2, {"cpu": f"{millicores // 2}m"}), namespace)
    cluster.kubectl("rollout", "status", f"deployment/{name}", "--namespace", namespace, "--timeout=110s")
    return name


def test_sandboxes_avoid_full_nodes_and_wait_until_a_deployment_frees_capacity(
    cluster: ClusterDriver, namespace: str
) -> None:
    wait_until_quiet(cluster, namespace)
    full, other = cluster.workers
    fill(cluster, full, namespace)

    with Recording(cluster, "Pod", namespace) as pods:
        cluster.apply([a_large_sandbox(f"box-{number}") for number in range(COUNT)], namespace)
        for number in range(COUNT):
            sandbox = cluster.wait_for_phase(f"box-{number}", namespace=namespace)
            assert sandbox["status"]["nodeName"] == other

        deployment = fill(cluster, other, namespace)
        cluster.apply(a_large_sandbox("late"), namespace)
        late = cluster.wait_for_phase("late", names.Phase.PENDING, namespace)
        placed = condition_of(late, "Placed")
        assert placed["reason"] == "NoEligibleNode"
        assert "0 of 3 nodes are eligible: 2 InsufficientCpu, 1 Tainted" in placed["message"]
        assert late["status"]["placement"]["rejected"] == {"InsufficientCpu": 2, "Tainted": 1}

        cluster.kubectl("scale", f"deployment/{deployment}", "--replicas=0", "--namespace", namespace)
        assert cluster.wait_for_phase("late", namespace=namespace)["status"]["nodeName"] == other

    assert {pod["status"].get("reason") for pod in pods.versions} == {None}, "a kubelet rejected a Pod"
