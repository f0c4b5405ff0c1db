"""Tests suspending and resuming Sandboxes, and `shutdownPolicy: Delete`, on a real API server."""

import json
from datetime import UTC, datetime, timedelta

import pytest
from typer.testing import CliRunner

from sandberth.cli.commands import build_app
from tests.integration.support.harness import wait_for
from tests.integration.support.node_group import node_group_in
from tests.integration.support.pools import Pool, pods_of, settled_pod
from tests.integration.support.sandboxes import Sandboxes, attempt_of, simulate
from tests.long.chaos.rules import Fault, Rule

pytestmark = pytest.mark.integration


@pytest.fixture
def sandboxes(objects, namespace, faulty):
    yield Sandboxes(objects, namespace)
    faulty.network.heal()


def suspend(sandboxes):
    sandboxes.patch(spec={"suspended": True})
    sandboxes.has_reason("Placed", "Suspended")


@pytest.mark.smoke
def test_suspended_sandbox_frees_its_capacity_and_is_not_reported_as_waiting(sandboxes, cluster, faulty):
    with node_group_in(cluster, sandboxes.objects, sandboxes.namespace, faulty.program) as node_group:
        node_group.add_node(memory="1Gi")
        node_group.apply("box")
        node_group.running("box")
        node_group.apply("next")
        node_group.refused("next")

        suspend(sandboxes)

        node_group.running("next")
        status = sandboxes.status()
        assert status["phase"] == "Pending"
        assert not status.keys() & {"nodeName", "podName", "podIP"}
        assert [(each["reason"], each["observedGeneration"]) for each in status["conditions"]] == [("Suspended", 2)] * 2
        assert "Suspended" not in faulty.program.metrics()
        where = ["--kubeconfig", str(cluster.kubeconfig), "-n", sandboxes.namespace]
        explained = CliRunner().invoke(build_app(), ["explain", "box", "-o", "json", *where])
        assert json.loads(explained.stdout)["waits"] is False

        sandboxes.patch(spec={"stdin": True, "tty": True})
        sandboxes.patch(spec={"suspended": None})
        node_group.delete("next")

        (container,) = settled_pod(sandboxes)["spec"]["containers"]
        assert [container[key] for key in ("stdin", "stdinOnce", "tty")] == [True] * 3


def test_warm_started_sandbox_resumes_only_after_its_old_pod_is_gone(sandboxes):
    Pool(sandboxes.objects, sandboxes.namespace, ready=2).full()
    sandboxes.apply(recovery="Never")
    name = settled_pod(sandboxes)["metadata"]["name"]
    sandboxes.objects.patch("Pod", name, {"metadata": {"finalizers": ["example.com/stay"]}}, sandboxes.namespace)

    suspend(sandboxes)
    sandboxes.patch(spec={"suspended": False})
    wait_for(lambda: sandboxes.pod(name)["metadata"].get("deletionGracePeriodSeconds") == 30)
    sandboxes.objects.patch("Pod", name, {"status": {"phase": "Succeeded"}}, sandboxes.namespace, status=True)
    sandboxes.apply("later", image="other")
    # Running one more Sandbox gives the operator time to see all earlier changes.
    sandboxes.has_phase("Running", "later")
    meanwhile = sandboxes.reason("Placed"), len(pods_of(sandboxes))
    sandboxes.objects.patch("Pod", name, {"metadata": {"finalizers": None}}, sandboxes.namespace)

    assert meanwhile == ("Suspended", 1)
    assert attempt_of(settled_pod(sandboxes)) == 2
    assert sandboxes.status()["placement"]["pool"] == "pool"


@pytest.mark.parametrize("fault", [Fault.DROP, Fault.CUT])
def test_sandbox_suspended_while_it_takes_a_warm_pod_resumes_with_another_pod(sandboxes, faulty, fault):
    Pool(sandboxes.objects, sandboxes.namespace).full()
    faulty.proxy.rules = [Rule(fault, verbs=("patch",), resources=("pods",))]
    sandboxes.apply(recovery="Never")
    name = sandboxes.has_phase("Running")["podName"]

    suspend(sandboxes)
    faulty.proxy.rules = []
    sandboxes.patch(spec={"suspended": False})

    assert attempt_of(settled_pod(sandboxes)) == 2
    assert sandboxes.pod(name) is None


def test_expired_sandbox_is_deleted_in_any_phase_if_its_shutdown_policy_is_delete(sandboxes, audit):
    sandboxes.apply("running")
    sandboxes.apply("finished", annotations=simulate(exit="0", exit_after="1ms"))
    sandboxes.apply("waiting", placement={"nodeSelector": {"no": "node"}})
    sandboxes.apply("suspended", suspended=True)
    phases = {"finished": "Succeeded", "running": "Running", "suspended": "Pending", "waiting": "Pending"}
    for name, phase in phases.items():
        sandboxes.has_phase(phase, name)
    assert sandboxes.pod("suspended") is None
    since = audit.position()
    end = datetime.now(UTC) + timedelta(seconds=1)

    for name in phases:
        sandboxes.patch(name, spec={"lifetime": {"shutdownTime": end.isoformat(), "shutdownPolicy": "Delete"}})

    for name in phases:
        sandboxes.is_gone(name)
        assert datetime.now(UTC) >= end
    wait_for(lambda: sorted(each.name for each in audit.writes(since) if each.resource == "sandboxes") == list(phases))
