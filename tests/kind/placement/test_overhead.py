"""A RuntimeClass's Pod overhead is counted by kubectl, the node's report and the operator alike."""

from collections.abc import Iterator

import pytest

from sandberth.core.quantity import cpu_millicores, whole_bytes
from sandberth.core.resources import Resources
from sandberth.kube import names
from tests.kind.driver import ClusterDriver
from tests.kind.installation import counted_on, report_now, report_of
from tests.kind.resources import TOLERANT, a_container, a_templated_sandbox, described, settled

OVERHEAD = Resources(40, 20_000_001)
OWN = Resources(60, 16 * 2**20)


@pytest.fixture
def runtime_class(cluster: ClusterDriver, namespace: str) -> Iterator[str]:
    name = f"heavy-{namespace}"
    amounts = {"cpu": f"{OVERHEAD.cpu_millicores}m", "memory": str(OVERHEAD.memory_bytes)}
    head = {"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": name}}
    cluster.apply(head | {"handler": "runc", "overhead": {"podFixed": amounts}})
    yield name
    cluster.kubectl("delete", "runtimeclass", name)


def test_runtime_class_overhead_is_counted_in_node_totals(
    cluster: ClusterDriver, namespace: str, reserved_node: str, runtime_class: str
) -> None:
    node = reserved_node
    settled(cluster, node)
    before = described(cluster, node)
    own = a_container(requests={"cpu": f"{OWN.cpu_millicores}m", "memory": str(OWN.memory_bytes)})
    fields = {"runtimeClassName": runtime_class, **TOLERANT}
    cluster.apply(a_templated_sandbox("box", own, fields=fields, placement={"preferredNode": node}), namespace)
    sandbox = cluster.wait_for_phase("box", namespace=namespace)

    pod = cluster.get("Pod", "box", namespace)
    assert pod is not None
    overhead = pod["spec"]["overhead"]
    assert Resources(cpu_millicores(overhead["cpu"]), whole_bytes(overhead["memory"])) == OVERHEAD
    assert described(cluster, node) == before + OWN + OVERHEAD
    assert sandbox["status"]["resources"]["cpu"] == "100m"
    report_now(cluster, node)
    report = report_of(cluster, node)
    both = OWN + OVERHEAD
    assert report.requested is not None
    assert Resources(cpu_millicores(report.requested.cpu), whole_bytes(report.requested.memory)) == before + both
    assert f"{sandbox['metadata']['uid']}.1 {both.cpu_millicores} {both.memory_bytes}" in report.sandboxes
    cluster.wait(lambda: counted_on(cluster, node)[1] == before + both, "the view counts it", 60, namespace)
    assert cluster.phase("box", namespace) == names.Phase.RUNNING
