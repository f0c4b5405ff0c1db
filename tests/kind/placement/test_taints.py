"""Each way to get a Sandbox can use a tainted node. The control plane's taint disturbs no other test."""

import subprocess
import sys

import pytest

from tests.kind import framework_user
from tests.kind.driver import IMAGE
from tests.kind.pools import SIZE, ready_pod

python = framework_user.python
prepared = framework_user.prepared
user = framework_user.user
TAINT = "node-role.kubernetes.io/control-plane"
TASK = f"""
from inspect_ai import Task, task
from inspect_ai.dataset import Sample

@task
def empty():
    return Task([Sample("Wait.")], solver=[], sandbox=("sandberth", "{IMAGE}"), model="mockllm/model")
"""


@pytest.mark.timeout(420)
def test_run_open_pool_and_inspect_use_a_tainted_node(cluster, namespace, client, user, reserved_node):
    label = f"kubernetes.io/hostname={reserved_node}"
    selector = {"kubernetes.io/hostname": reserved_node}
    options = ["--kubeconfig", cluster.kind.kubeconfig, "-n", namespace, "--cpu=100m", "--memory=64Mi"]
    options += ["--node-selector", label, "--toleration", f"{TAINT}:NoSchedule", "--ephemeral-storage=100Mi"]
    for words in (["what-if", *options], ["run", *options, "--keep", "--entrypoint=true", IMAGE]):
        subprocess.run([sys.executable, "-m", "sandberth", *words], stderr=subprocess.STDOUT, check=True, timeout=120)

    (user.folder / "empty.py").write_text(TASK)
    values = {"NODE_SELECTOR": label, "TOLERATIONS": TAINT, "EPHEMERAL_STORAGE": "100Mi"}
    variables = {f"SANDBERTH_INSPECT_{name}": value for name, value in values.items()}
    with user.start("eval", "empty.py", "--no-sandbox-cleanup", **variables) as process:
        output = process.communicate()[0]

    # The provider replaces its first Sandbox once it has read the image's user, and that Pod may still be terminating.
    cluster.wait(lambda: len(cluster.list("Pod", namespace)) <= 2, "the replaced Pod is gone", namespace=namespace)
    pods = [pod["spec"] for pod in cluster.list("Pod", namespace)]
    found = [(pod["nodeName"], pod["containers"][0]["resources"]["limits"]["ephemeral-storage"]) for pod in pods]
    assert found == [(reserved_node, "100Mi")] * 2, output

    placement = {"nodeSelector": selector, "tolerations": [{"key": TAINT, "operator": "Exists"}]}
    ready_pod(cluster, namespace, "OnClaim", image=IMAGE, placement=placement)
    with client.open(IMAGE, node_selector=selector, tolerations=[TAINT], **SIZE) as sandbox:
        assert (sandbox.node, sandbox.status.placement.pool) == (reserved_node, "pool")
