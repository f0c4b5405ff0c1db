"""Tests that no Sandbox is lost or run twice when the operator is stopped, killed, run twice or disconnected."""

import random
import time
from collections.abc import Iterator
from pathlib import Path
from threading import Thread

import pytest

from sandberth.kube import names
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.conftest import Kubectl
from tests.integration.support.bursts import BURST, apply_burst
from tests.integration.support.harness import (
    Objects,
    OperatorProgram,
    operator_program,
    restart_control_plane,
    wait_for,
)
from tests.integration.support.sandboxes import Sandboxes, attempt_of, ready_pod, simulate, wait_until_views_match_pods

pytestmark = pytest.mark.integration

NOWHERE = {"nodeSelector": {"example.com/no-such": "node"}}


@pytest.fixture
def sandboxes(objects: Objects, namespace: str, operator: OperatorProgram) -> Sandboxes:
    return Sandboxes(objects, namespace)


@pytest.fixture
def second_operator(cluster: LocalCluster, operator: OperatorProgram, tmp_path: Path) -> Iterator[OperatorProgram]:
    program = operator_program(cluster, tmp_path)
    program.restart()
    yield program
    program.kill()


def clear(sandboxes: Sandboxes, kubectl: Kubectl) -> None:
    kubectl("delete", "sandboxes", "--all", "-n", sandboxes.namespace, "--wait=false")
    wait_for(lambda: not sandboxes.objects.list("Pod", sandboxes.namespace), 90, "all Pods are gone")


def test_sigterm_ends_the_operator_quickly_with_exit_code_0(operator: OperatorProgram) -> None:
    began = time.monotonic()

    try:
        assert operator.stop() == 0
        assert time.monotonic() - began < 15  # On an idle machine, the operator exits in less than 5 seconds.
    finally:
        operator.restart()


@pytest.mark.smoke
@pytest.mark.parametrize("how", ["SIGTERM", "SIGKILL"])
def test_operator_restart_leaves_sandboxes_in_every_phase_unchanged(
    sandboxes: Sandboxes, operator: OperatorProgram, how: str
) -> None:
    sandboxes.apply("pending", placement=NOWHERE)
    sandboxes.apply("starting", annotations=simulate(pending="true"))
    sandboxes.apply("running")
    sandboxes.apply("succeeded", annotations=simulate(exit="0", exit_after="100ms"))
    sandboxes.apply("failed", annotations=simulate(exit="1", exit_after="100ms"))
    phases = ("pending", "starting", "running", "succeeded", "failed")
    for name in phases:
        sandboxes.has_phase(name.capitalize(), name)
    sandboxes.has_reason("Placed", "NoEligibleNode", "pending")
    before = {
        name: (sandboxes.status(name), (sandboxes.pod(name) or {}).get("metadata", {}).get("uid")) for name in phases
    }

    operator.kill() if how == "SIGKILL" else operator.stop()
    operator.restart()
    sandboxes.apply("later")
    ready_pod(sandboxes, "later")

    after = {
        name: (sandboxes.status(name), (sandboxes.pod(name) or {}).get("metadata", {}).get("uid")) for name in phases
    }
    assert after == before


@pytest.mark.smoke
def test_operator_catches_up_on_changes_made_while_it_was_down(
    sandboxes: Sandboxes, objects: Objects, operator: OperatorProgram
) -> None:
    for name in ("stays", "lost", "never", "deleted", "exits", "shut"):
        sandboxes.apply(name, recovery="Never" if name == "never" else "Recreate")
    sandboxes.all_run(6)
    nodes = [node["metadata"]["name"] for node in objects.list("Node")]

    operator.kill()
    try:
        sandboxes.delete_pod("lost")
        sandboxes.delete_pod("never")
        sandboxes.delete("deleted")
        objects.patch("Pod", "exits", {"status": {"phase": "Succeeded"}}, sandboxes.namespace, status=True)
        sandboxes.patch("shut", spec={"lifetime": {"shutdownTime": "2020-01-01T00:00:00Z"}})
        data = {"best-of-k-sample-size": "7"}
        objects.patch("ConfigMap", names.FLAGS_CONFIGMAP, {"data": data}, names.NAMESPACE)
        for node in nodes[1:]:
            objects.patch("Node", node, {"spec": {"unschedulable": True}})
        sandboxes.apply("new")
        operator.restart()

        assert sandboxes.has_phase("Running", "new")["nodeName"] == nodes[0]
        assert sandboxes.status("new")["placement"]["flags"]["k"] in {7, "7"}
        wait_for(lambda: sandboxes.status("lost")["placement"]["attempt"] == 2, what="the lost one is placed anew")
        assert sandboxes.has_phase("Running", "lost")["nodeName"] == nodes[0]
        sandboxes.has_phase("Failed", "never")
        sandboxes.has_phase("Succeeded", "exits")
        sandboxes.has_phase("Failed", "shut")
        assert sandboxes.reason("Finished", "shut") == "Expired"
        sandboxes.is_gone("deleted")
        assert sandboxes.status("stays")["phase"] == "Running"
        assert attempt_of(sandboxes.pod("stays") or {}) == 1
    finally:
        for node in nodes[1:]:
            objects.patch("Node", node, {"spec": {"unschedulable": None}})
        objects.patch("ConfigMap", names.FLAGS_CONFIGMAP, {"data": {"best-of-k-sample-size": "3"}}, names.NAMESPACE)


@pytest.mark.soak
def test_operator_killed_five_times_during_a_burst_creates_and_accounts_one_pod_per_sandbox(
    sandboxes: Sandboxes, objects: Objects, operator: OperatorProgram, kubectl: Kubectl
) -> None:
    rng = random.Random(3)
    burst = Thread(target=apply_burst, args=(sandboxes,))
    burst.start()

    for _ in range(5):
        time.sleep(rng.uniform(0.05, 0.8))  # The sleep only randomises the moment at which the operator is killed.
        operator.kill()
        operator.restart()
    burst.join()

    sandboxes.all_run(BURST, 120)
    assert sandboxes.one_pod_each()
    attempts = [attempt_of(pod) for pod in objects.list("Pod", sandboxes.namespace)]
    assert attempts == [1] * BURST, "a kill is no reason to give up a Pod"
    wait_until_views_match_pods(objects)
    clear(sandboxes, kubectl)
    wait_until_views_match_pods(objects)


def test_operator_survives_an_api_server_crash_and_places_new_sandboxes(
    cluster: LocalCluster, sandboxes: Sandboxes, operator: OperatorProgram
) -> None:
    sandboxes.apply("before")
    pod = ready_pod(sandboxes, "before")
    burst = Thread(target=apply_all_patiently, args=(sandboxes, 20))

    cluster.stop_program("kube-apiserver", crash=True)
    try:
        burst.start()
    finally:
        cluster.start_program("kube-apiserver")
    burst.join()
    wait_for(lambda: restart_control_plane(cluster), 60, "the control plane is back")

    wait_for(lambda: sandboxes.phases() == {"Running": 21}, 60, "all run")
    assert operator.process is not None
    assert operator.process.poll() is None, "the operator survives"
    assert sandboxes.one_pod_each()
    assert (sandboxes.pod("before") or {})["metadata"]["uid"] == pod["metadata"]["uid"]


def apply_all_patiently(sandboxes: Sandboxes, count: int) -> None:
    for number in range(count):
        wait_for(lambda number=number: applied(sandboxes, f"box-{number}"), 60, "the API server is back")


def applied(sandboxes: Sandboxes, name: str) -> bool:
    try:
        sandboxes.apply(name)
    except Exception as error:  # noqa: BLE001 - refused connection, 503, or made by an earlier try
        return "AlreadyExists" in str(error)
    return True


def test_two_operators_without_leader_election_create_one_pod_per_sandbox(
    sandboxes: Sandboxes, second_operator: OperatorProgram, operator: OperatorProgram, objects: Objects
) -> None:
    apply_burst(sandboxes, 60)
    sandboxes.all_run(60, 60)
    assert sandboxes.one_pod_each()

    for number in range(0, 60, 4):
        sandboxes.delete_pod(f"box-{number}")

    def replaced() -> bool:
        attempts = {pod["metadata"]["name"]: attempt_of(pod) for pod in objects.list("Pod", sandboxes.namespace)}
        return all((attempts.get(f"box-{number}", 0) > 1) == (number % 4 == 0) for number in range(60))

    wait_for(
        lambda: replaced() and sandboxes.one_pod_each() and sandboxes.phases() == {"Running": 60},
        60,
        "the lost ones run again",
    )
