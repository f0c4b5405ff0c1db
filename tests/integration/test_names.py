"""Names and labels near their limits, and one name in two namespaces."""

from collections.abc import Iterator

import pytest
from kubernetes.client.exceptions import ApiException

from sandberth.kube import names
from tests.integration.bed import Objects, OperatorProgram, wait_for
from tests.integration.boxes import Boxes, attempt_of, plays, ready_pod
from tests.integration.conftest import existing

pytestmark = pytest.mark.integration


@pytest.fixture
def boxes(objects: Objects, home: str, operator: OperatorProgram) -> Boxes:
    return Boxes(objects, home)


@pytest.fixture
def long_home(objects: Objects, namespace: str) -> Iterator[Boxes]:
    """The Sandboxes of a namespace whose name has the maximum length."""
    with existing(namespace + "n" * (63 - len(namespace)), objects) as home:
        yield Boxes(objects, home)


@pytest.fixture
def neighbours(objects: Objects, home: str, operator: OperatorProgram) -> Iterator[tuple[Boxes, Boxes]]:
    """The Sandboxes of two namespaces."""
    with existing(f"{home}-b", objects) as other:
        yield Boxes(objects, home), Boxes(objects, other)


def long_name(length: int) -> str:
    """Return a name of this length, made of DNS labels of the maximum length."""
    return ".".join("x" * 63 for _ in range(4))[: length - 1] + "x"


@pytest.mark.parametrize("length", [1, 63, 64, 253])
def test_sandbox_with_a_name_of_up_to_253_characters_runs_recovers_and_is_deleted(
    boxes: Boxes, long_home: Boxes, length: int
) -> None:
    name = long_name(length)
    assert len(name) == length

    for each in (boxes, long_home):
        each.apply(name)

    for each in (boxes, long_home):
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
def test_sandbox_name_that_is_invalid_for_a_pod_is_rejected_on_create(boxes: Boxes, name: str) -> None:
    with pytest.raises(ApiException) as refusal:
        boxes.apply(name)

    assert refusal.value.status == 422


def test_sandbox_with_the_longest_name_reports_a_pod_name_conflict_and_runs_once_it_is_resolved(
    boxes: Boxes, objects: Objects
) -> None:
    name = long_name(253)
    objects.create(
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": name, "namespace": boxes.namespace},
            "spec": {"nodeName": "node-0", "containers": [{"name": "main", "image": "busybox"}]},
        }
    )

    boxes.apply(name)

    boxes.has_reason("Placed", "PodNameTaken", name)
    boxes.delete_pod(name)
    boxes.has_phase("Running", name)


def test_sandbox_labels_of_maximum_length_are_copied_to_the_pod(boxes: Boxes) -> None:
    labels = {f"{long_name(253)}/{'k' * 63}": "v" * 63, "empty": ""}

    boxes.apply(metadata={"labels": labels})

    stored = dict(ready_pod(boxes)["metadata"]["labels"])
    assert stored.pop(names.ATTEMPT_LABEL).endswith(".1")
    assert stored == labels


def test_label_changes_on_a_running_sandbox_leave_its_pod_unchanged(boxes: Boxes) -> None:
    boxes.apply(metadata={"labels": {"tier": "one"}})
    before = ready_pod(boxes)

    boxes.patch(metadata={"labels": {"tier": "two", "more": "yes"}})
    boxes.apply("later")
    ready_pod(boxes, "later")

    after = boxes.pod() or {}
    assert after["metadata"]["uid"] == before["metadata"]["uid"]
    assert after["metadata"]["labels"] == before["metadata"]["labels"]


def test_sandbox_keeps_its_pod_when_the_pod_loses_its_labels_and_annotations(boxes: Boxes, objects: Objects) -> None:
    boxes.apply()
    before = ready_pod(boxes)

    objects.patch("Pod", "box", {"metadata": {"labels": None, "annotations": None}}, boxes.namespace)
    boxes.apply("later")
    ready_pod(boxes, "later")

    assert (boxes.pod() or {})["metadata"]["uid"] == before["metadata"]["uid"]
    assert boxes.status()["phase"] == "Running"
    boxes.delete()
    boxes.is_gone()


def test_sandboxes_with_the_same_name_in_two_namespaces_are_independent(neighbours: tuple[Boxes, Boxes]) -> None:
    one, other = neighbours
    uids = [each.apply(annotations=plays(terminate_after="300ms")) for each in neighbours]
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
    neighbours: tuple[Boxes, Boxes], objects: Objects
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
