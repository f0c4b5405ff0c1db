"""Tests deleting Sandboxes in every phase, and reusing the name of a deleted Sandbox."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from sandberth.kube import names
from tests.integration.conftest import Kubectl
from tests.integration.support.harness import Object, Objects, OperatorProgram, wait_for
from tests.integration.support.sandboxes import Sandboxes, ready_pod, simulate

pytestmark = pytest.mark.integration

NOWHERE = {"nodeSelector": {"example.com/no-such": "node"}}
FOREIGN_FINALIZER = "example.com/keep"


@pytest.fixture
def sandboxes(objects: Objects, namespace: str, operator: OperatorProgram) -> Sandboxes:
    return Sandboxes(objects, namespace)


def owner_of(pod: Object | None) -> str | None:
    owners = (pod or {}).get("metadata", {}).get("ownerReferences") or [{}]
    uid: str | None = owners[0].get("uid")
    return uid


def a_foreign_pod(namespace: str, name: str = "box") -> Object:
    containers = [{"name": "main", "image": "busybox", "resources": {"requests": {"cpu": "50m"}}}]
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "namespace": namespace},
        "spec": {"nodeName": "node-0", "containers": containers},
    }


def test_sandbox_deleted_while_pending_never_gets_a_pod(sandboxes: Sandboxes) -> None:
    sandboxes.apply(placement=NOWHERE)
    sandboxes.has_reason("Placed", "NoEligibleNode")

    sandboxes.delete()

    sandboxes.is_gone()
    sandboxes.apply("later")
    ready_pod(sandboxes, "later")
    assert sandboxes.pod() is None


def test_sandbox_deleted_while_its_pod_is_being_created_leaves_no_pod(sandboxes: Sandboxes) -> None:
    def make_and_delete(number: int) -> None:
        sandboxes.apply(f"box-{number}")
        sandboxes.delete(f"box-{number}")

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(make_and_delete, range(50)))

    sandboxes.apply("last")
    ready_pod(sandboxes, "last")
    wait_for(sandboxes.one_pod_each, what="only the last one's Pod is there")


@pytest.mark.smoke
def test_deleting_a_running_sandbox_deletes_its_pod(sandboxes: Sandboxes) -> None:
    sandboxes.apply()
    ready_pod(sandboxes)

    sandboxes.delete()

    sandboxes.is_gone()


def test_sandbox_recreated_with_the_same_name_waits_for_the_old_pod_instead_of_adopting_it(
    sandboxes: Sandboxes, objects: Objects
) -> None:
    old_uid = sandboxes.apply()
    old_pod = ready_pod(sandboxes)
    objects.patch("Pod", "box", {"metadata": {"finalizers": [FOREIGN_FINALIZER]}}, sandboxes.namespace)

    sandboxes.delete()
    wait_for(lambda: sandboxes.sandbox() is None, what="the old Sandbox is gone")
    new_uid = sandboxes.apply()

    sandboxes.has_reason("Placed", "PodNameTaken")
    assert owner_of(sandboxes.pod()) == old_uid
    objects.patch("Pod", "box", {"metadata": {"finalizers": None}}, sandboxes.namespace)
    sandboxes.has_phase("Running")
    assert owner_of(sandboxes.pod()) == new_uid
    assert (sandboxes.pod() or {})["metadata"]["uid"] != old_pod["metadata"]["uid"]


def test_sandbox_status_reports_that_an_older_pod_with_its_name_is_still_terminating(sandboxes, objects):
    objects.create(a_foreign_pod(sandboxes.namespace))
    objects.patch("Pod", "box", {"metadata": {"finalizers": [FOREIGN_FINALIZER]}}, sandboxes.namespace)
    objects.delete("Pod", "box", sandboxes.namespace)

    sandboxes.apply()
    taken = sandboxes.has_reason("Placed", "PodNameTaken")
    objects.patch("Pod", "box", {"metadata": {"finalizers": None}}, sandboxes.namespace)

    assert "is still terminating" in taken["message"]


def test_recreating_a_sandbox_twenty_times_leaves_one_pod_owned_by_the_newest_sandbox(sandboxes: Sandboxes) -> None:
    for _ in range(20):
        uid = sandboxes.apply()
        sandboxes.delete()
    uid = sandboxes.apply()

    sandboxes.has_phase("Running", seconds=40)

    assert owner_of(sandboxes.pod()) == uid
    assert sandboxes.one_pod_each()


def test_foreground_deletion_removes_the_pod_and_then_the_sandbox(sandboxes: Sandboxes, kubectl: Kubectl) -> None:
    sandboxes.apply()
    ready_pod(sandboxes)

    kubectl("delete", "sandbox", "box", "-n", sandboxes.namespace, "--cascade=foreground", "--timeout=50s")

    sandboxes.is_gone()


def test_deleting_a_sandbox_with_cascade_orphan_leaves_its_pod_running(
    sandboxes: Sandboxes, kubectl: Kubectl, objects: Objects
) -> None:
    numbers = range(10)
    for number in numbers:
        sandboxes.apply(f"box-{number}")
    sandboxes.all_run(len(numbers))
    before = {pod["metadata"]["uid"] for pod in objects.list("Pod", sandboxes.namespace)}

    kubectl("delete", "sandboxes", "--all", "-n", sandboxes.namespace, "--cascade=orphan", "--timeout=50s")

    sandboxes.apply("later")
    ready_pod(sandboxes, "later")
    sandboxes.delete("later")
    sandboxes.is_gone("later")
    pods = objects.list("Pod", sandboxes.namespace)
    assert {pod["metadata"]["uid"] for pod in pods} == before
    assert not any(pod["metadata"].get("deletionTimestamp") for pod in pods)
    for number in numbers:
        sandboxes.delete_pod(f"box-{number}")


def test_deleted_sandbox_held_by_a_finalizer_loses_its_pod_and_gets_no_new_one(
    sandboxes: Sandboxes, objects: Objects
) -> None:
    sandboxes.apply(metadata={"finalizers": [FOREIGN_FINALIZER]})
    ready_pod(sandboxes)

    sandboxes.delete()

    wait_for(lambda: sandboxes.pod() is None, what="the Pod is gone")
    sandboxes.has_phase("Terminating")
    sandboxes.patch(metadata={"labels": {"touched": "yes"}})
    sandboxes.apply("later")
    ready_pod(sandboxes, "later")
    assert sandboxes.pod() is None
    sandboxes.patch(metadata={"finalizers": None})
    sandboxes.is_gone()


def test_deleted_sandbox_held_by_a_finalizer_keeps_its_succeeded_phase(sandboxes: Sandboxes) -> None:
    sandboxes.apply(metadata={"finalizers": [FOREIGN_FINALIZER]}, annotations=simulate(exit="0", exit_after="200ms"))
    sandboxes.has_phase("Succeeded")

    sandboxes.delete()

    wait_for(lambda: sandboxes.pod() is None, what="the Pod is gone")
    assert sandboxes.status()["phase"] == "Succeeded"
    sandboxes.patch(metadata={"finalizers": None})
    sandboxes.is_gone()


def test_a_namespace_with_fifty_sandboxes_can_be_deleted(
    objects: Objects, unique_name: str, operator: OperatorProgram
) -> None:
    objects.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": unique_name}})
    wait_for(lambda: objects.get("ServiceAccount", "default", unique_name), what="the default service account")
    sandboxes = Sandboxes(objects, unique_name)
    for number in range(50):
        sandboxes.apply(f"box-{number}")
    sandboxes.all_run(50, 60)

    objects.delete("Namespace", unique_name)

    wait_for(lambda: objects.get("Namespace", unique_name) is None, 90, "the namespace is gone")
    wait_for(lambda: operator.probe("livez") == 200, what="the operator is alive")


def test_sandboxes_deleted_while_the_operator_is_down_leave_no_pod(
    sandboxes: Sandboxes, operator: OperatorProgram
) -> None:
    for number in range(5):
        sandboxes.apply(f"box-{number}")
    sandboxes.all_run(5)

    operator.kill()
    for number in range(5):
        sandboxes.delete(f"box-{number}")
    again = sandboxes.apply("box-0")
    operator.restart()

    for number in range(1, 5):
        sandboxes.is_gone(f"box-{number}", 30)
    sandboxes.has_phase("Running", "box-0", 30)
    assert owner_of(sandboxes.pod("box-0")) == again


def test_sandbox_waits_while_an_unrelated_pod_has_its_name_and_never_deletes_that_pod(
    sandboxes: Sandboxes, objects: Objects
) -> None:
    foreign = objects.create(a_foreign_pod(sandboxes.namespace))
    sandboxes.apply()

    taken = sandboxes.has_reason("Placed", "PodNameTaken")
    assert foreign["metadata"]["uid"] in taken["message"]
    assert sandboxes.status()["phase"] == "Pending"
    sandboxes.delete()
    wait_for(lambda: sandboxes.sandbox() is None, what="the Sandbox is gone")
    sandboxes.apply("later")
    ready_pod(sandboxes, "later")
    assert (sandboxes.pod() or {})["metadata"]["uid"] == foreign["metadata"]["uid"]

    uid = sandboxes.apply()
    sandboxes.has_reason("Placed", "PodNameTaken")
    sandboxes.delete_pod()
    sandboxes.has_phase("Running")
    assert owner_of(sandboxes.pod()) == uid


def test_sandbox_ignores_a_copy_of_its_pod_under_another_name(sandboxes: Sandboxes, objects: Objects) -> None:
    sandboxes.apply()
    pod = ready_pod(sandboxes)

    metadata = {key: pod["metadata"][key] for key in ("labels", "annotations", "ownerReferences")}
    copy = {
        **a_foreign_pod(sandboxes.namespace),
        "metadata": {**metadata, "name": "copy", "namespace": sandboxes.namespace},
    }
    objects.create(copy)
    wait_for(lambda: (sandboxes.pod("copy") or {}).get("status", {}).get("phase") == "Running", what="the copy runs")
    sandboxes.delete_pod("copy")
    wait_for(lambda: sandboxes.pod("copy") is None, what="the copy is gone")
    sandboxes.apply("later")
    ready_pod(sandboxes, "later")

    assert (sandboxes.pod() or {})["metadata"]["uid"] == pod["metadata"]["uid"]
    assert sandboxes.status()["placement"]["attempt"] == 1
    assert sandboxes.status()["podIP"] == pod["status"]["podIP"]
    assert sandboxes.sandbox() is not None
    assert names.ATTEMPT_LABEL in pod["metadata"]["labels"]


@pytest.mark.versions
def test_kubectl_lists_and_deletes_sandboxes_by_phase_and_node(
    sandboxes: Sandboxes, kubectl: Kubectl, namespace: str
) -> None:
    def listed(*options: str) -> list[str]:
        return kubectl("get", "sb", "-n", namespace, "-o=jsonpath={.items[*].metadata.name}", *options).stdout.split()

    sandboxes.apply("waiting", placement=NOWHERE)
    sandboxes.apply("running")
    sandboxes.has_phase("Running", "running")
    node = sandboxes.status("running")["nodeName"]

    assert listed("--field-selector=status.phase=Running") == ["running"]
    assert listed(f"--field-selector=status.nodeName={node}") == ["running"]
    kubectl("delete", "sb", "-n", namespace, "--field-selector=status.phase=Running")
    assert listed() == ["waiting"]
