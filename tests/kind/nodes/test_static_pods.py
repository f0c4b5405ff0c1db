"""Tests that both the node report and the operator count a static Pod exactly once."""

import json
from collections.abc import Iterator

import pytest

from sandberth.core.quantity import cpu_millicores, whole_bytes
from sandberth.core.resources import Resources
from sandberth.kube import names
from tests.kind.driver import ClusterDriver
from tests.kind.installation import report_now, report_of
from tests.kind.resources import TOLERANT, a_container, a_templated_sandbox, condition_of, described, free, settled

OWN = Resources(700, 123_456_789)


@pytest.fixture
def static_pod(cluster: ClusterDriver, namespace: str, reserved_node: str) -> Iterator[str]:
    """Start a static Pod on the reserved node, and return its name."""
    node = reserved_node
    file = f"/etc/kubernetes/manifests/{namespace}.json"
    requests = {"cpu": f"{OWN.cpu_millicores}m", "memory": str(OWN.memory_bytes)}
    spec = {"terminationGracePeriodSeconds": 0, "containers": [a_container(requests=requests)]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "static", "namespace": namespace}, "spec": spec}
    name = f"static-{node}"

    settled(cluster, node)
    cluster.on_node(node, "sh", "-c", f"cat > {file} <<'END'\n{json.dumps(pod)}\nEND")
    cluster.wait(
        lambda: (cluster.get("Pod", name, namespace) or {}).get("status", {}).get("phase") == "Running", name, 120
    )
    yield name
    # A Sandbox that waits for the static Pod's CPU would start while the next test reads the node's totals.
    cluster.kubectl("delete", "sandbox", "--all", "--namespace", namespace)
    cluster.on_node(node, "rm", "-f", file)
    cluster.wait(lambda: cluster.get("Pod", name, namespace) is None, f"{name} is gone", 120)


def test_static_pod_counts_once_in_the_report_and_in_the_fit_check(
    cluster: ClusterDriver, namespace: str, reserved_node: str, static_pod: str
) -> None:
    node = reserved_node
    report_now(cluster, node)
    report = report_of(cluster, node)

    assert report.requested is not None
    reported = Resources(cpu_millicores(report.requested.cpu), whole_bytes(report.requested.memory))
    assert reported == described(cluster, node)
    on = {"nodeSelector": {"kubernetes.io/hostname": node}, **TOLERANT}
    more = a_container(requests={"cpu": f"{free(cluster, node).cpu_millicores + 1}m"})
    cluster.apply(a_templated_sandbox("more", more, fields=on), namespace)
    waiting = cluster.wait_for_phase("more", names.Phase.PENDING, namespace)
    assert "InsufficientCpu" in condition_of(waiting, "Placed")["message"]
