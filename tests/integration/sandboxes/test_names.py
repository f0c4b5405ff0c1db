"""Tests Sandbox names and labels near their length limits, and equal Sandbox names in two namespaces."""

from collections.abc import Iterator

import pytest
from kubernetes.client.exceptions import ApiException

from sandberth.kube import names
from tests.integration.conftest import temporary_namespace
from tests.integration.support.harness import Objects, OperatorProgram, wait_for
from tests.integration.support.sandboxes import Sandboxes, attempt_of, ready_pod, simulate

pytestmark = pytest.mark.integration


@pytest.fixture
def sandboxes(objects: Objects, namespace: str, operator: OperatorProgram) -> Sandboxes:
    return Sandboxes(objects, namespace)


@pytest.fixture
def long_namespace(objects: Objects, unique_name: str) -> Iterator[Sandboxes]:
    """The Sandboxes of a namespace whose name has the maximum length."""
    with temporary_namespace(unique_name + "n" * (63 - len(unique_name)), objects) as namespace:
        yield Sandboxes(objects, namespace)


@pytest.fixture
def neighbours(objects: Objects, namespace: str, operator: OperatorProgram) -> Iterator[tuple[Sandboxes, Sandboxes]]:
    """The Sandboxes of two namespaces."""
    with temporary_namespace(f"{namespace}-b", objects) as other:
        yield Sandboxes(objects, namespace), Sandboxes(objects, other)


def long_name(length: int) -> str:
    """Return a name of this length, made of DNS labels of the maximum length."""
    return ".".join("x" * 63 for _ in range(4))[: length - 1] + "x"


@pytest.mark.parametrize("length", [1, 63, 64, 253])
def test_sandbox_with_a_name_of_up_to_253_characters_works_from_creation_to_deletion(
    sandboxes: Sandboxes, long_namespace: Sandboxes, length: int
) -> None:
    name = long_name(length)
    assert len(name) == length

    for each in (sandboxes, long_namespace):
        each.apply(name)

    for each in (sandboxes, long_namespace):
        pod = ready_pod(each, name)
        assert (pod["metadata"]["name"], each.status(name)["podName"]) == (name, name)
        assert attempt_of(pod) == 1
        each.delete_pod(name)
        second = each.has_new_pod(pod["metadata"]["uid"], name)
        assert attempt_of(second) == 2
        each.has_phase("Running", name)
        each.delete(name)
        each.is_gone(name)


@pytest.mark.parametrize("name", ["x" * 254, "Box", "box_1", "-box"])
def test_sandbox_name_that_is_invalid_for_a_pod_is_rejected_on_create(sandboxes: Sandboxes, name: str) -> None:
    with pytest.raises(ApiException) as refusal:
        sandboxes.apply(name)

    assert refusal.value.status == 422


def test_sandbox_with_a_253_character_name_waits_while_an_unrelated_pod_has_the_same_name(
    sandboxes: Sandboxes, objects: Objects
) -> None:
    name = long_name(253)
    objects.create(
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": name, "namespace": sandboxes.namespace},
            "spec": {"nodeName": "node-0", "containers": [{"name": "main", "image": "busybox"}]},
        }
    )

    sandboxes.apply(name)

    sandboxes.has_reason("Placed", "PodNameTaken", name)
    sandboxes.delete_pod(name)
    sandboxes.has_phase("Running", name)


def test_sandbox_labels_of_maximum_length_are_copied_to_the_pod(sandboxes: Sandboxes) -> None:
    labels = {f"{long_name(253)}/{'k' * 63}": "v" * 63, "empty": ""}

    sandboxes.apply(metadata={"labels": labels})

    stored = dict(ready_pod(sandboxes)["metadata"]["labels"])
    assert stored.pop(names.ATTEMPT_LABEL).endswith(".1")
    assert stored == labels


def test_label_changes_on_a_running_sandbox_leave_its_pod_unchanged(sandboxes: Sandboxes) -> None:
    sandboxes.apply(metadata={"labels": {"tier": "one"}})
    before = ready_pod(sandboxes)

    sandboxes.patch(metadata={"labels": {"tier": "two", "more": "yes"}})
    sandboxes.apply("later")
    ready_pod(sandboxes, "later")

    after = sandboxes.pod() or {}
    assert after["metadata"]["uid"] == before["metadata"]["uid"]
    assert after["metadata"]["labels"] == before["metadata"]["labels"]


def test_sandbox_keeps_its_pod_when_the_pod_loses_its_labels_and_annotations(
    sandboxes: Sandboxes, objects: Objects
) -> None:
    sandboxes.apply()
    before = ready_pod(sandboxes)

    objects.patch("Pod", "box", {"metadata": {"labels": None, "annotations": None}}, sandboxes.namespace)
    sandboxes.apply("later")
    ready_pod(sandboxes, "later")

    assert (sandboxes.pod() or {})["metadata"]["uid"] == before["metadata"]["uid"]
    assert sandboxes.status()["phase"] == "Running"
    sandboxes.delete()
    sandboxes.is_gone()


def test_sandboxes_with_the_same_name_in_two_namespaces_are_independent(
    neighbours: tuple[Sandboxes, Sandboxes],
) -> None:
    one, other = neighbours
    uids = [each.apply(annotations=simulate(terminate_after="300ms")) for each in neighbours]
    pods = [ready_pod(each) for each in neighbours]
    assert [pod["metadata"]["labels"][names.ATTEMPT_LABEL] for pod in pods] == [f"{uid}.1" for uid in uids]

    one.delete_pod()
    again = one.has_new_pod(pods[0]["metadata"]["uid"])
    assert attempt_of(again) == 2
    assert (other.pod() or {})["metadata"]["uid"] == pods[1]["metadata"]["uid"]
    one.delete()
    one.is_gone()

    assert (other.pod() or {})["metadata"]["uid"] == pods[1]["metadata"]["uid"]
    assert other.status()["phase"] == "Running"
    assert other.status()["placement"]["attempt"] == 1


def test_pod_with_the_same_name_in_another_namespace_does_not_block_a_sandbox(
    neighbours: tuple[Sandboxes, Sandboxes], objects: Objects
) -> None:
    one, other = neighbours
    objects.create(
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": "box", "namespace": other.namespace},
            "spec": {"nodeName": "node-0", "containers": [{"name": "main", "image": "busybox"}]},
        }
    )

    one.apply()

    ready_pod(one)
    one.delete()
    one.is_gone()
    wait_for(lambda: (other.pod() or {}).get("status", {}).get("phase") == "Running", what="the other Pod runs on")
    other.delete_pod()
