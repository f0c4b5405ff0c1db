"""Pods that are resized in place while they run."""

from sandberth.kube import names
from tests.kind.bed import KindBed
from tests.kind.installation import wait_for_true_views
from tests.kind.rooms import TOLERANT, a_container, a_templated_sandbox, described, settled


def test_sandbox_resized_in_place_keeps_running_and_counts_with_its_new_size(
    bed: KindBed, namespace: str, own_node: str
) -> None:
    node = own_node
    program = a_container(requests={"cpu": "100m", "memory": "32Mi"})
    bed.apply(a_templated_sandbox("box", program, fields=TOLERANT, placement={"preferredNode": node}), namespace)
    assert bed.wait_for_phase("box", namespace=namespace)["status"]["nodeName"] == node
    uid = (bed.get("Pod", "box", namespace) or {})["metadata"]["uid"]
    settled(bed, node)
    before = described(bed, node)

    resources = '{"requests": {"cpu": "250m"}}'
    patch = f'{{"spec": {{"containers": [{{"name": "main", "resources": {resources}}}]}}}}'
    bed.kubectl("patch", "pod", "box", "--namespace", namespace, "--subresource=resize", f"--patch={patch}")

    def size() -> str:
        sandbox = bed.get(names.SANDBOX_KIND, "box", namespace) or {}
        return str(sandbox["status"]["resources"]["cpu"])

    bed.wait(lambda: size() == "250m", "the new size is told", 60, namespace)
    bed.wait(lambda: described(bed, node).cpu_millicores == before.cpu_millicores + 150, "it is granted", 60, namespace)
    status = bed.wait_for_phase("box", namespace=namespace)["status"]
    assert (bed.get("Pod", "box", namespace) or {})["metadata"]["uid"] == uid
    assert (status["restarts"], status["placement"]["attempt"]) == (0, 1)
    wait_for_true_views(bed, [node])
