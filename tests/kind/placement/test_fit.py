"""Sandberth's fit check agrees with the kubelet's: exactly the free amount fits, and any more does not."""

from collections.abc import Iterator

import pytest

from sandberth.core.quantity import cpu_millicores, whole_bytes
from sandberth.core.resources import ZERO, Resources
from sandberth.kube import names
from tests.kind.driver import ClusterDriver, Object, a_sandbox
from tests.kind.installation import report_now, report_of
from tests.kind.resources import (
    TOLERANT,
    a_container,
    a_pod,
    a_templated_sandbox,
    allocatable,
    condition_of,
    settled,
    wait_until_quiet,
)


def on(node: str) -> Object:
    return {"nodeSelector": {"kubernetes.io/hostname": node}}


def waits_for(cluster: ClusterDriver, name: str, namespace: str, why: str) -> None:
    waiting = cluster.wait_for_phase(name, names.Phase.PENDING, namespace)
    assert condition_of(waiting, "Placed")["reason"] == "NoEligibleNode"
    assert waiting["status"]["placement"]["rejected"].get(why), waiting["status"]["placement"]


# The effective requests of the test Pods are computed by hand, because some versions of `kubectl describe` omit the
# Pod-level requests that the kubelet counts.
PEAK = Resources(max(150, 21 + 120), 7_000_000 + 100 * 2**20)
SMALL = Resources(17, 1_234_567)
OVERHEAD = Resources(30, 12_345_678)
LEVEL = Resources(45, 20 * 2**20)


@pytest.fixture
def available(cluster: ClusterDriver, namespace: str, reserved_node: str) -> Iterator[Resources]:
    """Start Pods whose effective requests exceed the sum of their containers, and return the node's free resources."""
    node = reserved_node
    runtime_class = f"heavy-{namespace}"
    # A kubelet of 1.37 may count overhead twice (kubernetes/kubernetes#139627), and then nothing fits exactly.
    version = cluster.get("Node", node)["status"]["nodeInfo"]["kubeletVersion"]
    overhead = ZERO if version.startswith("v1.37.") else OVERHEAD
    available = settled(cluster, node) - PEAK - SMALL - overhead - LEVEL
    first = a_container("first", {"cpu": "150m", "memory": "10Mi"}, ("true",))
    sidecar = a_container("side", {"cpu": "21m", "memory": "7M"}, restartPolicy="Always")
    late = a_container("late", {"cpu": "120m", "memory": "100Mi"}, ("true",))
    small = a_container(requests={"cpu": "17m", "memory": 1_234_567})
    cluster.apply(
        [
            {
                "apiVersion": "node.k8s.io/v1",
                "kind": "RuntimeClass",
                "metadata": {"name": runtime_class},
                "handler": "runc",
                "overhead": {"podFixed": {"cpu": f"{overhead.cpu_millicores}m", "memory": overhead.memory_bytes}},
            },
            a_pod("peak", node, small, initContainers=[first, sidecar, late]),
            a_pod("overhead", node, small, runtimeClassName=runtime_class),
            a_pod("level", node, small, resources={"requests": {"cpu": "45m", "memory": "20Mi"}}),
        ],
        namespace,
    )

    def run() -> bool:
        return all(pod["status"].get("phase") == "Running" for pod in cluster.list("Pod", namespace))

    cluster.wait(run, "the Pods run", 90, namespace)
    yield available
    cluster.kubectl("delete", "runtimeclass", runtime_class)


def test_sandbox_runs_if_it_fits_exactly_and_gets_no_pod_if_it_needs_one_millicore_more(
    cluster: ClusterDriver, namespace: str, reserved_node: str, available: Resources
) -> None:
    own = on(reserved_node) | TOLERANT
    more = a_container(requests={"cpu": f"{available.cpu_millicores + 1}m", "memory": "16Mi"})
    cluster.apply(a_templated_sandbox("more", more, fields=own), namespace)
    waits_for(cluster, "more", namespace, "InsufficientCpu")
    assert cluster.get("Pod", "more", namespace) is None

    whole = a_container(requests={"cpu": f"{available.cpu_millicores}m", "memory": str(available.memory_bytes)})
    cluster.apply(a_templated_sandbox("whole", whole, fields=own), namespace)

    sandbox = cluster.wait_for_phase("whole", namespace=namespace)
    assert sandbox["status"]["placement"]["attempt"] == 1
    report_now(cluster, reserved_node)
    requested = report_of(cluster, reserved_node).requested
    assert requested is not None
    assert Resources(cpu_millicores(requested.cpu), whole_bytes(requested.memory)) == allocatable(
        cluster, reserved_node
    )


# The test runs alone because it needs an empty worker. Its Sandboxes have no podTemplate, so they cannot tolerate
# the taint of the control-plane node.
@pytest.mark.alone
def test_sandbox_stays_pending_if_it_needs_one_byte_more_memory_than_is_free(
    cluster: ClusterDriver, namespace: str
) -> None:
    wait_until_quiet(cluster, namespace)
    node = cluster.workers[0]
    memory = settled(cluster, node).memory_bytes

    def asking(name: str, amount: int) -> Object:
        return a_sandbox(name, cpu="100m", memory=str(amount), placement=on(node))

    cluster.apply(asking("byte", memory + 1), namespace)
    waits_for(cluster, "byte", namespace, "InsufficientMemory")
    cluster.apply(asking("whole", memory), namespace)
    assert cluster.wait_for_phase("whole", namespace=namespace)["status"]["placement"]["attempt"] == 1
    cluster.apply(asking("small", 2**20), namespace)
    waits_for(cluster, "small", namespace, "InsufficientMemory")

    cluster.kubectl("delete", "sandbox", "whole", "--namespace", namespace)
    for name in ("small", "byte"):
        cluster.kubectl("delete", "sandbox", name, "--namespace", namespace)
