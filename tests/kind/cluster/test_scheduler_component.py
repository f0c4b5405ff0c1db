"""Tests the optional Sandberth scheduler in real containers, next to the cluster's default scheduler."""

import json
import subprocess
import sys
from collections.abc import Iterator

import pytest

from sandberth.kube import names
from tests.kind.driver import IMAGE, SLEEPING, ClusterDriver
from tests.kind.installation import is_ready, roll_out
from tests.kind.scheduler import scheduler_manifest

pytestmark = pytest.mark.alone

SCHEDULER = names.SCHEDULER_SERVICE_ACCOUNT


def holder(cluster: ClusterDriver, namespace: str, lease: str) -> str:
    return cluster.kubectl("get", "lease", lease, "-n", namespace, "--output=jsonpath={.spec.holderIdentity}").stdout


@pytest.fixture
def manifest(cluster: ClusterDriver) -> Iterator[str]:
    """The scheduler's manifests, changed to run it on the only node that has the kube-scheduler image."""
    text = scheduler_manifest(cluster)
    yield text
    cluster.kubectl("delete", "--ignore-not-found", "--cascade=foreground", "--filename=-", text=text)
    cluster.kubectl("delete", "--ignore-not-found", "lease", SCHEDULER, "-n", names.NAMESPACE)


def test_sandberth_scheduler_binds_a_pod_to_the_node_that_the_extender_recommends(
    cluster: ClusterDriver, manifest: str, namespace: str
) -> None:
    before = holder(cluster, "kube-system", "kube-scheduler")
    spec = {"schedulerName": "sandberth", "containers": [{"name": "main", "image": IMAGE, "command": list(SLEEPING)}]}

    cluster.kubectl("apply", "--filename=-", text=manifest)
    roll_out(cluster, f"deployment/{SCHEDULER}")
    # Try up to three Pods, because the scheduler's request to the extender can time out on a busy machine.
    for name in ("first", "second", "third"):
        cluster.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}, namespace)
        cluster.wait(lambda: all(map(is_ready, cluster.list("Pod", namespace))), "ready Pods", namespace=namespace)
        explain = [
            "explain",
            f"pod/{name}",
            "-n",
            namespace,
            "-o",
            "json",
            "--kubeconfig",
            str(cluster.kind.kubeconfig),
        ]
        answer = json.loads(subprocess.check_output([sys.executable, "-m", "sandberth", *explain], timeout=60))
        if answer["reason"] == "Followed":
            break

    assert answer["reason"] == "Followed", answer["message"]
    assert answer["recorded"]["node"] == cluster.get("Pod", name, namespace)["spec"]["nodeName"]
    assert holder(cluster, names.NAMESPACE, SCHEDULER).startswith(f"{SCHEDULER}-")
    assert holder(cluster, "kube-system", "kube-scheduler") == before
