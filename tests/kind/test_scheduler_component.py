"""The optional scheduler component in real containers, next to the cluster's default scheduler."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from sandberth.kube import names
from tests.kind.bed import IMAGE, SLEEPING, KindBed
from tests.kind.installation import is_ready, roll_out

pytestmark = pytest.mark.alone

COMPONENT = Path(__file__).parents[2] / "manifests/components/scheduler"
SCHEDULER = names.SCHEDULER_SERVICE_ACCOUNT


def holder(bed: KindBed, namespace: str, lease: str) -> str:
    return bed.kubectl("get", "lease", lease, "-n", namespace, "--output=jsonpath={.spec.holderIdentity}").stdout


@pytest.fixture
def manifest(bed: KindBed) -> Iterator[str]:
    """The component's manifests, pinned to the only node with kube-scheduler's image. The operator is unchanged."""
    objects = list(yaml.safe_load_all(bed.kubectl("kustomize", str(COMPONENT)).stdout))
    (pod,) = [each["spec"]["template"]["spec"] for each in objects if each["kind"] == "Deployment"]
    original = bed.get("Pod", f"kube-scheduler-{bed.control_plane}", "kube-system")
    assert original is not None
    pod["containers"][1]["image"] = original["spec"]["containers"][0]["image"]
    pod |= {"nodeSelector": {"kubernetes.io/hostname": bed.control_plane}, "tolerations": [{"operator": "Exists"}]}
    text = yaml.safe_dump_all(objects)
    yield text
    bed.kubectl("delete", "--ignore-not-found", "--cascade=foreground", "--filename=-", text=text)
    bed.kubectl("delete", "--ignore-not-found", "lease", SCHEDULER, "-n", names.NAMESPACE)


def test_sandberth_scheduler_binds_and_explains_a_pod_using_its_own_lease(
    bed: KindBed, manifest: str, namespace: str
) -> None:
    before = holder(bed, "kube-system", "kube-scheduler")
    spec = {"schedulerName": "sandberth", "containers": [{"name": "main", "image": IMAGE, "command": list(SLEEPING)}]}

    bed.kubectl("apply", "--filename=-", text=manifest)
    roll_out(bed, f"deployment/{SCHEDULER}")
    # Try up to three Pods, because a request for scores can time out on a busy machine.
    for name in ("first", "second", "third"):
        bed.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}, namespace)
        bed.wait(lambda: all(map(is_ready, bed.list("Pod", namespace))), "ready Pods", namespace=namespace)
        explain = ["explain", f"pod/{name}", "-n", namespace, "-o", "json", "--kubeconfig", str(bed.cluster.kubeconfig)]
        answer = json.loads(subprocess.check_output([sys.executable, "-m", "sandberth", *explain], timeout=60))
        if answer["reason"] == "Followed":
            break

    assert answer["reason"] == "Followed", answer["message"]
    assert answer["recorded"]["node"] == bed.get("Pod", name, namespace)["spec"]["nodeName"]
    assert holder(bed, names.NAMESPACE, SCHEDULER).startswith(f"{SCHEDULER}-")
    assert holder(bed, "kube-system", "kube-scheduler") == before
