"""Admission injects an init container, as a service mesh does, and it fails on one worker or on both."""

import pytest

from sandberth.kube import names
from tests.kind.driver import a_sandbox
from tests.kind.installation import condition
from tests.kind.resources import a_container, a_pod, condition_of
from tests.kind.webhook import injecting

pytestmark = pytest.mark.alone

FIELDS = {"NODE": "spec.nodeName", "WORKING": "metadata.labels['mesh-works-on']"}
CHECK = a_container(
    "mesh-check",
    command=["sh", "-c", 'sleep 1; [ "$NODE" = "$WORKING" ] || exit 126'],
    env=[{"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}} for name, path in FIELDS.items()],
)
FAILURE = "container mesh-check ended with exit code 126"


def sandbox_and_pool(name, working_node, first_node):
    """They differ in size, so the Sandbox starts cold."""
    metadata = {"labels": {"mesh-works-on": working_node}}
    sandbox = a_sandbox(name, recovery="Never", placement={"preferredNode": first_node})
    sandbox["metadata"] |= metadata
    memory = "40Mi" if working_node else "48Mi"
    template = {"metadata": metadata, "spec": a_sandbox(memory=memory, placement={"preferredNode": first_node})["spec"]}
    spec = {"ready": 1, "template": template}
    return [sandbox, {"apiVersion": names.API_VERSION, "kind": "SandboxPool", "metadata": {"name": name}, "spec": spec}]


def test_failed_injected_init_container_is_a_failed_start_for_sandboxes_and_pools(cluster, namespace, tmp_path):
    working, bad = cluster.workers

    def pool(name):
        return cluster.read(f"/apis/{names.API_VERSION}/namespaces/{namespace}/{names.SANDBOXPOOLS}/{name}")

    with injecting(cluster, namespace, tmp_path, CHECK):
        cluster.apply(sandbox_and_pool("moves", working, bad) + sandbox_and_pool("fails", "", bad), namespace)

        moved = cluster.wait_for_phase("moves", namespace=namespace, seconds=120)["status"]
        assert (moved["nodeName"], moved["placement"]["attempt"]) == (working, 2)
        failed = cluster.wait_for_phase("fails", "Failed", namespace)
        assert condition_of(failed, "Finished")["message"].startswith("2 Pods failed before they ran")
        assert FAILURE in condition_of(failed, "Finished")["message"]
        cluster.wait(lambda: condition_of(pool("moves"), "Ready")["reason"] == "Full", "the pool is full")
        assert pool("moves")["status"]["lastSlot"] == 2
        cluster.wait(lambda: condition_of(pool("fails"), "Ready")["message"].endswith(FAILURE), "the pool names it")

    # A start clears the evidence against the node, which other tests must not inherit.
    cluster.apply(a_pod("repaired", bad), namespace)
    cluster.wait(lambda: condition(cluster, bad, "Schedulable")[0] == "True", f"{bad} is not failing")
