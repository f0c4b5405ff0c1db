"""Suspend, resume and `shutdownPolicy: Delete` on a real API server."""

import json
from datetime import UTC, datetime, timedelta

import pytest
from typer.testing import CliRunner

from sandberth.cli.root import app
from tests.chaos.rules import Fault, Rule
from tests.integration.bed import wait_for
from tests.integration.berths import berths_in
from tests.integration.boxes import Boxes, attempt_of, plays
from tests.integration.pools import Pool, pods_of, settled_pod

pytestmark = pytest.mark.integration


@pytest.fixture
def boxes(objects, home, faulty):
    yield Boxes(objects, home)
    faulty.network.heal()


def suspend(boxes):
    boxes.patch(spec={"suspended": True})
    boxes.has_reason("Placed", "Suspended")


def test_suspended_sandbox_frees_its_capacity_is_not_counted_as_waiting_and_can_be_edited(boxes, cluster, faulty):
    with berths_in(cluster, boxes.objects, boxes.namespace, faulty.program) as berths:
        berths.add_node(memory="1Gi")
        berths.apply("box")
        berths.running("box")
        berths.apply("next")
        berths.refused("next")

        suspend(boxes)

        berths.running("next")
        status = boxes.status()
        assert status["phase"] == "Pending"
        assert not status.keys() & {"nodeName", "podName", "podIP"}
        assert [(each["reason"], each["observedGeneration"]) for each in status["conditions"]] == [("Suspended", 2)] * 2
        assert "Suspended" not in faulty.program.metrics()
        where = ["--kubeconfig", str(cluster.kubeconfig), "-n", boxes.namespace]
        assert json.loads(CliRunner().invoke(app, ["explain", "box", "-o", "json", *where]).stdout)["waits"] is False

        boxes.patch(spec={"stdin": True, "tty": True})
        boxes.patch(spec={"suspended": None})
        berths.delete("next")

        (container,) = settled_pod(boxes)["spec"]["containers"]
        assert [container[key] for key in ("stdin", "stdinOnce", "tty")] == [True] * 3


def test_suspended_sandbox_whose_warm_pod_exits_cleanly_resumes_only_after_that_pod_is_gone(boxes):
    Pool(boxes.objects, boxes.namespace, ready=2).full()
    boxes.apply(recovery="Never")
    name = settled_pod(boxes)["metadata"]["name"]
    boxes.objects.patch("Pod", name, {"metadata": {"finalizers": ["example.com/stay"]}}, boxes.namespace)

    suspend(boxes)
    boxes.patch(spec={"suspended": False})
    wait_for(lambda: boxes.pod(name)["metadata"].get("deletionGracePeriodSeconds") == 30)
    boxes.objects.patch("Pod", name, {"status": {"phase": "Succeeded"}}, boxes.namespace, status=True)
    boxes.apply("later", image="other")
    boxes.has_phase("Running", "later")  # Once this Sandbox runs, the operator has seen all of the changes above.
    meanwhile = boxes.reason("Placed"), len(pods_of(boxes))
    boxes.objects.patch("Pod", name, {"metadata": {"finalizers": None}}, boxes.namespace)

    assert meanwhile == ("Suspended", 1)
    assert attempt_of(settled_pod(boxes)) == 2
    assert boxes.status()["placement"]["pool"] == "pool"


@pytest.mark.parametrize("fault", [Fault.DROP, Fault.CUT])
def test_sandbox_suspended_during_a_warm_pod_claim_resumes_with_another_pod(boxes, faulty, fault):
    Pool(boxes.objects, boxes.namespace).full()
    faulty.proxy.rules = [Rule(fault, verbs=("patch",), resources=("pods",))]
    boxes.apply(recovery="Never")
    name = boxes.has_phase("Running")["podName"]

    suspend(boxes)
    faulty.proxy.rules = []
    boxes.patch(spec={"suspended": False})

    assert attempt_of(settled_pod(boxes)) == 2
    assert boxes.pod(name) is None


def test_shutdown_policy_delete_removes_a_sandbox_in_any_phase_with_one_write(boxes, audit):
    boxes.apply("running")
    boxes.apply("finished", annotations=plays(exit="0", exit_after="1ms"))
    boxes.apply("waiting", placement={"nodeSelector": {"no": "node"}})
    boxes.apply("suspended", suspended=True)
    phases = {"finished": "Succeeded", "running": "Running", "suspended": "Pending", "waiting": "Pending"}
    for name, phase in phases.items():
        boxes.has_phase(phase, name)
    assert boxes.pod("suspended") is None
    since, end = audit.position(), datetime.now(UTC) + timedelta(seconds=1)

    for name in phases:
        boxes.patch(name, spec={"lifetime": {"shutdownTime": end.isoformat(), "shutdownPolicy": "Delete"}})

    for name in phases:
        boxes.is_gone(name)
        assert datetime.now(UTC) >= end
    wait_for(lambda: sorted(each.name for each in audit.writes(since) if each.resource == "sandboxes") == list(phases))
