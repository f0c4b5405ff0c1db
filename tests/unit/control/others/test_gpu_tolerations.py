"""Tests GPU nodes whose taint a Pod tolerates only through the admission plugin ExtendedResourceToleration."""

import asyncio

import pytest

from sandberth.kube.api.paths import node_path
from tests.support.virtualcluster import a_spec, virtual_cluster
from tests.support.virtualtime import in_virtual_time

GPU = "nvidia.com/gpu"
FOR_GPU = {"key": GPU, "operator": "Exists", "effect": "NoSchedule"}
FOR_MEMORY_PRESSURE = {"key": "node.kubernetes.io/memory-pressure", "operator": "Exists", "effect": "NoSchedule"}


def add_tolerations(api, for_every_pod):
    dry_run = api.dry_run_pod

    async def admit(body):
        pod = await dry_run(body)
        spec = pod["spec"]
        spec["tolerations"] = [*spec.get("tolerations", ()), *for_every_pod]
        if GPU in spec["containers"][0]["resources"]["requests"]:
            spec["tolerations"].append(FOR_GPU)
        return pod

    api.dry_run_pod = admit


def add_gpu_node(cluster):
    cluster.add_node("gpu")
    node = cluster.api.objects[node_path("gpu")]
    node["spec"] = {"taints": [{"key": GPU, "value": "present", "effect": "NoSchedule"}]}
    node["status"]["allocatable"][GPU] = "8"
    cluster.api.store(node_path("gpu"), node)


def a_gpu_spec():
    amounts = {"cpu": "1", "memory": "1Gi", GPU: "1"}
    container = {"name": "main", "image": "busybox", "resources": {"requests": amounts, "limits": amounts}}
    return {"podTemplate": {"spec": {"containers": [container]}}}


@pytest.mark.slow
@pytest.mark.parametrize("for_every_pod", [[FOR_MEMORY_PRESSURE], []], ids=["AKS", "GKE"])
@in_virtual_time
async def test_gpu_sandbox_starts_at_once_after_a_burst_has_made_the_operator_forget_its_toleration(for_every_pod):
    async with virtual_cluster() as cluster:
        add_tolerations(cluster.api, for_every_pod)
        for name in ("a", "b"):
            cluster.add_node(name, cpu="64", memory="256Gi")
        add_gpu_node(cluster)
        await asyncio.sleep(1)
        cluster.submit("team", "first", a_gpu_spec())
        await asyncio.sleep(3)
        assert "first" in cluster.running()
        for number in range(120):
            cluster.submit("team", f"ordinary-{number}", a_spec())
        await asyncio.sleep(15)
        assert not cluster.leader.state.admission.changes_placement("team")

        cluster.submit("team", "second", a_gpu_spec())
        await asyncio.sleep(3)

        assert "second" in cluster.running()
