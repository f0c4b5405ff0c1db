"""Tests that a sample is not scored if the cluster's network, or a memory limit that nobody chose, may decide it."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from sandberth.control.sandboxes.reconcile.work import Work
from sandberth.control.sandboxes.status.building import shortened
from sandberth.frameworks.evaluations import starting
from sandberth.frameworks.evaluations.running import RunningSample, SampleLostError
from sandberth.frameworks.inspect_ai.config import plan_of
from sandberth.frameworks.inspect_ai.framework import INSPECT
from sandberth.kube.names import NETWORK_LABEL, Network
from tests.support.inspect_fakes import ACCEPTING, Cluster
from tests.support.virtualtime import in_virtual_time

LIMIT = INSPECT.names.memory_limit
LONG_WARNING = "warning: " + "x" * 2000


def cluster_with(network, *remarks):
    """Return a cluster whose Pods get this network, and which says so in the operator's own words."""
    work = SimpleNamespace(sandbox=SimpleNamespace(spec=SimpleNamespace(network=None)))
    message = "; ".join(["runs on a", *remarks, *Work.network_remarks(work, SimpleNamespace(network=network))])
    cluster = Cluster(obstacle={"type": "Placed", "status": "True", "reason": "Placed", "message": shortened(message)})
    cluster.seconds_blocked = 0
    labels = {} if network is Network.OPEN else {NETWORK_LABEL: network.value}
    cluster.read_pod.return_value = {"metadata": {"labels": labels}}
    return cluster


@pytest.mark.parametrize("remarks", [(), (LONG_WARNING,)], ids=["plain", "cut message"])
@pytest.mark.parametrize(
    ("network", "domains"), [(Network.ISOLATED, None), (Network.HOSTS, None), (Network.ISOLATED, ["a.example"])]
)
async def test_sample_that_asks_for_a_network_fails_and_is_deleted_if_it_is_closed(remarks, network, domains):
    cluster = cluster_with(network, *remarks)

    with pytest.raises(starting.StartError, match=r"minimum-network.*--network.*ACCEPT_DIFFERENCES=true"):
        await cluster.start(domains=domains)

    assert cluster.delete.await_count == len(cluster.created) == 1


@in_virtual_time
async def test_isolated_sample_that_never_becomes_ready_fails_at_once_with_that_cause():
    cluster = cluster_with(Network.ISOLATED)
    cluster.seconds_blocked = 3600

    with pytest.raises(starting.NetworkTakenError):
        await asyncio.wait_for(cluster.start(), 1)


@pytest.mark.parametrize("remarks", [(), (LONG_WARNING,)], ids=["plain", "cut message"])
@pytest.mark.parametrize(
    ("network", "mode"), [(Network.OPEN, "bridge"), (Network.INTERNET, "bridge"), (Network.ISOLATED, "none")]
)
async def test_sample_that_has_the_network_it_needs_starts_and_reads_its_pod_only_after_a_cut(network, mode, remarks):
    cluster = cluster_with(network, *remarks)

    sample = await cluster.start(network_mode=mode)

    assert not sample.plan.warnings
    assert cluster.read_pod.await_count == (1 if remarks and mode == "bridge" else 0)


async def test_sample_with_a_list_starts_under_a_minimum_of_hosts():
    sample = await cluster_with(Network.HOSTS, LONG_WARNING).start(domains=["a.example"])

    assert not sample.plan.warnings


@pytest.mark.parametrize("domains", [None, ["a.example"]])
async def test_isolated_sample_starts_with_a_warning_if_differences_are_accepted(domains):
    sample = await cluster_with(Network.ISOLATED).start(ACCEPTING, domains)

    (warning,) = sample.plan.warnings
    assert "Isolated" in warning
    sample.sandbox.set_allowed_hosts.assert_not_called()


@pytest.mark.parametrize(
    ("keys", "variables", "is_chosen"),
    [
        ({}, {}, False),
        ({}, ACCEPTING, False),
        ({"mem_reservation": "1g"}, {}, False),
        ({"mem_reservation": "8g"}, {}, False),
        ({}, {INSPECT.names.memory: "8g"}, False),
        ({}, {LIMIT: "4Gi"}, True),
        ({"mem_limit": "4g"}, {}, True),
        ({"deploy": {"resources": {"limits": {"memory": "1g"}}}}, {}, True),
    ],
)
async def test_kill_for_memory_is_scored_only_at_a_limit_that_the_task_or_the_user_chose(keys, variables, is_chosen):
    sample = await Cluster().start(variables, **keys)
    sample.sandbox.executor.cause_of_earlier_kill = AsyncMock(return_value="sandbox-or-node")

    await sample.look_for_earlier_kills()

    assert sample.loss == "" if is_chosen else sample.loss.endswith(f"set {LIMIT}")


def manifest(spec):
    return f"{{apiVersion: sandberth.dev/v1alpha1, kind: Sandbox, spec: {spec}}}"


def with_container(resources):
    return manifest(f"{{podTemplate: {{spec: {{containers: [{{name: a, image: a, resources: {resources}}}]}}}}}}")


@pytest.mark.parametrize(
    ("text", "setting"),
    [
        ("services: {default: {image: a, mem_limit: 1g}, web: {image: b}}", LIMIT),
        (manifest("{image: a, resources: {cpu: 1, memory: 1Gi}}"), None),
        (with_container("{}"), "the container's resources.limits.memory in task.yaml"),
        (with_container("{limits: {memory: 1Gi}}"), None),
    ],
)
def test_kill_in_another_service_or_under_a_manifest_names_the_setting_that_applies_there(tmp_path, text, setting):
    (tmp_path / "task.yaml").write_text(text)
    plan = plan_of(str(tmp_path / "task.yaml"), {})
    sample = RunningSample(INSPECT, SimpleNamespace(name="box"), plan)
    advice = None

    try:
        sample.check_memory(plan.services[-1], "sandbox-or-node")
    except SampleLostError as error:
        advice = str(error).rpartition("; set ")[2]

    assert advice == setting


async def test_kill_for_memory_during_the_start_names_the_setting(monkeypatch):
    monkeypatch.setattr(starting, "_PATIENCE_SECONDS", 0)
    message = "container web ended with exit code 137 (OOMKilled)"
    cluster = Cluster(obstacle={"type": "Ready", "reason": "ContainerEnded", "message": message})

    with pytest.raises(starting.StartError, match=f"OOMKilled.*set {LIMIT}"):
        await cluster.start()
