"""Tests placement on an API server with the admission plugins that AKS enables."""

import os
from unittest import mock

import pytest

from sandberth.kube import names
from sandberth.lab.cluster import controlplane, running, services
from sandberth.lab.cluster.kubectl import run_kubectl
from sandberth.lab.cluster.local import LocalCluster
from sandberth.lab.cluster.state import Kubelets
from tests.integration.support.applying import wait_for_policies
from tests.integration.support.harness import Objects, wait_for
from tests.integration.support.pools import Pool, settled_pod
from tests.integration.support.sandboxes import Sandboxes

pytestmark = [pytest.mark.integration, pytest.mark.versions]

AKS_PLUGINS = "PodNodeSelector,PodTolerationRestriction,ExtendedResourceToleration"
MEMORY_PRESSURE = "node.kubernetes.io/memory-pressure"


def arguments_of_aks(program, folder, ports, *, audit):
    flags = controlplane.arguments(program, folder, ports, audit=audit)
    return [f"{flag},{AKS_PLUGINS}" if flag.startswith("--enable-admission-plugins=") else flag for flag in flags]


@pytest.fixture
def aks():
    name = f"aks-{os.getpid()}"
    try:
        with mock.patch.object(running, "arguments", arguments_of_aks):
            cluster = LocalCluster.up(name, nodes=2, kubelets=Kubelets.BUILTIN, audit=False)
        services.install(cluster)
        services.start_all(cluster, interval="20s", usage="requests")
        yield cluster
    finally:
        LocalCluster(name).down()


def test_cold_and_warm_starts_avoid_a_node_under_memory_pressure_and_need_no_binding(aks, tmp_path):
    objects = Objects(aks, tmp_path / "discovery.json")
    wait_for_policies(objects)
    sandboxes = Sandboxes(objects, "default")
    sandboxes.apply("first")  # Its Pod shows the operator what admission does.
    settled_pod(sandboxes, "first")
    pressure = '{"status": {"conditions": [{"type": "MemoryPressure", "status": "True"}]}}'
    run_kubectl(aks, "patch", "node", "node-0", "--subresource=status", "--patch", pressure)
    wait_for(lambda: "Tainted" in str(objects.get(names.NODECAPACITY_KIND, "node-0")), 60, "node-0 is tainted")

    cold = [f"cold-{number}" for number in range(10)]
    for name in cold:
        sandboxes.apply(name)
    pods = [settled_pod(sandboxes, name) for name in cold]
    warm_pods = Pool(objects, "default", ready=4).full().pods()
    sandboxes.apply("warm")

    assert settled_pod(sandboxes, "warm")["metadata"]["name"] in warm_pods
    for pod in [*pods, *warm_pods.values()]:
        assert MEMORY_PRESSURE in str(pod["spec"]["tolerations"])
        assert pod["spec"]["nodeName"] == "node-1"
        assert pod["spec"]["schedulerName"] == "default-scheduler"  # An unbound Pod would name the operator.
