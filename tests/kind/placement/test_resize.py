"""Tests that the operator tracks a Sandbox whose Pod is resized in place."""

from sandberth.kube import names
from tests.kind.driver import ClusterDriver
from tests.kind.installation import wait_for_correct_totals
from tests.kind.resources import TOLERANT, a_container, a_templated_sandbox, described, settled


def test_sandbox_resized_in_place_keeps_running_and_counts_with_its_new_size(
    cluster: ClusterDriver, namespace: str, reserved_node: str
) -> None:
    node = reserved_node
    program = a_container(requests={"cpu": "100m", "memory": "32Mi"})
    cluster.apply(a_templated_sandbox("box", program, fields=TOLERANT, placement={"preferredNode": node}), namespace)
    assert cluster.wait_for_phase("box", namespace=namespace)["status"]["nodeName"] == node
    uid = (cluster.get("Pod", "box", namespace) or {})["metadata"]["uid"]
    settled(cluster, node)
    before = described(cluster, node)

    resources = '{"requests": {"cpu": "250m"}}'
    patch = f'{{"spec": {{"containers": [{{"name": "main", "resources": {resources}}}]}}}}'
    cluster.kubectl("patch", "pod", "box", "--namespace", namespace, "--subresource=resize", f"--patch={patch}")

    def size() -> str:
        sandbox = cluster.get(names.SANDBOX_KIND, "box", namespace) or {}
        return str(sandbox["status"]["resources"]["cpu"])

    cluster.wait(lambda: size() == "250m", "the status shows the new size", 60, namespace)
    cluster.wait(
        lambda: described(cluster, node).cpu_millicores == before.cpu_millicores + 150,
        "the node grants the new size",
        60,
        namespace,
    )
    status = cluster.wait_for_phase("box", namespace=namespace)["status"]
    assert (cluster.get("Pod", "box", namespace) or {})["metadata"]["uid"] == uid
    assert (status["restarts"], status["placement"]["attempt"]) == (0, 1)
    wait_for_correct_totals(cluster, [node])
