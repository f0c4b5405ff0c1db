"""Tests how the operator handles Pods whose Sandberth labels and annotations are forged or corrupted."""

import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from sandberth.kube import names
from tests.integration.support.applying import an_image_spec
from tests.integration.support.harness import Object, Objects, OperatorProgram, wait_for
from tests.integration.support.node_group import VIEW_SECONDS, NodeGroup

pytestmark = pytest.mark.integration
RECONCILED = "sandbox_placement_id_reconciliation"

# MARKS maps a Pod name to malformed labels and annotations. The tests add the prefix sandberth.dev/ to each key.
MARKS: dict[str, tuple[dict[str, str], dict[str, str]]] = {
    "attempt": ({"attempt": "00000000-0000-0000-0000-000000000001.1"}, {}),
    "empty": ({"attempt": ""}, {"nominal-cpu": "", "nominal-memory": "", "generation": "", "node-uid": ""}),
    "nan": ({"attempt": "NaN"}, {"nominal-cpu": "NaN", "nominal-memory": "NaN", "generation": "NaN"}),
    "negative": ({"attempt": "a.-1"}, {"nominal-cpu": "-99999", "nominal-memory": "-1Ti", "generation": "-1"}),
    "giant": (
        {"attempt": "a." + "9" * 60},
        {"nominal-cpu": "1e60", "nominal-memory": "9" * 70, "generation": "9" * 40},
    ),
    "unicode": ({"attempt": "a.1"}, {"nominal-cpu": "٣", "nominal-memory": "½Gi", "generation": "٣", "node-uid": "雨"}),
    "long": ({"attempt": "a" * 63}, {"nominal-cpu": "1" * 100_000, "node-name": "n" * 100_000}),
}


@pytest.fixture
def other_namespace(objects: Objects, namespace: str) -> Iterator[str]:
    """Another team's namespace."""
    name = f"{namespace}-abroad"
    objects.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
    wait_for(lambda: objects.get("ServiceAccount", "default", name), what="the default service account")
    yield name
    for pod in objects.list("Pod", name):
        objects.delete("Pod", pod["metadata"]["name"], name)
    wait_for(lambda: not objects.list("Pod", name), 30, "the other namespace is empty")
    objects.delete("Namespace", name)


def _a_pod(namespace: str, name: str, node: str, **metadata: Any) -> Object:
    container = {"name": "main", "image": "busybox", "resources": {"requests": {"cpu": "500m", "memory": "64Mi"}}}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "namespace": namespace, **metadata},
        "spec": {"nodeName": node, "containers": [container], "automountServiceAccountToken": False},
    }


def _prefixed(marks: dict[str, str]) -> dict[str, str]:
    return {names.PREFIX + key: value for key, value in marks.items()}


def _owner(name: str, uid: str) -> Object:
    owner = {"apiVersion": names.API_VERSION, "kind": names.SANDBOX_KIND, "name": name, "uid": uid}
    return {**owner, "controller": True}


def test_requests_of_unrelated_pods_are_counted_even_if_their_sandberth_metadata_is_malformed(
    node_group: NodeGroup, objects: Objects, flags: Callable[..., None], operator: OperatorProgram
) -> None:
    node = node_group.add_node()
    flags(**{RECONCILED: "true"})

    for name, (labels, annotations) in MARKS.items():
        objects.create(
            _a_pod(node_group.namespace, name, node, labels=_prefixed(labels), annotations=_prefixed(annotations))
        )
    wait_for(lambda: node_group.view(node).get("accounted", {}).get("cpu") == "3500m", VIEW_SECONDS, "all seven count")
    assert node_group.view(node)["sandboxes"] == 0
    node_group.apply("box")

    (candidate,) = node_group.running("box")["placement"]["candidates"]
    assert candidate["accounted"] == "3500m"
    assert operator.probe("livez") == 200


def test_sandbox_keeps_a_pod_with_corrupt_metadata_when_the_operator_restarts(
    node_group: NodeGroup, objects: Objects, operator: OperatorProgram
) -> None:
    node = node_group.add_node(cpu="16", memory="64Gi")
    for name in MARKS:
        node_group.apply(name)
    node_group.running(*MARKS)
    uids = {name: node_group.pod(name)["metadata"]["uid"] for name in MARKS}

    for name, (labels, annotations) in MARKS.items():
        # Keep the Pod's node-uid annotation intact, because the operator uses it to detect a recreated Node.
        kept = {key: value for key, value in annotations.items() if key != "node-uid"}
        body = {"metadata": {"labels": _prefixed(labels), "annotations": _prefixed(kept)}}
        objects.patch("Pod", name, body, node_group.namespace)
    operator.kill()
    operator.restart()
    node_group.apply("box")
    node_group.running("box")

    assert node_group.phases() == {"Running": len(MARKS) + 1}
    assert {name: node_group.pod(name)["metadata"]["uid"] for name in MARKS} == uids
    # The operator recognises a Sandbox's Pod by an ID label. That label is intact only for the Sandbox "box", so the
    # NodeCapacity status counts one sandbox.
    wait_for(lambda: node_group.view(node).get("sandboxes") == 1, VIEW_SECONDS, "one ID is whole")
    assert operator.probe("livez") == 200


def test_sandbox_ignores_a_pod_in_another_namespace_that_names_it_as_owner(
    node_group: NodeGroup, objects: Objects, operator: OperatorProgram, other_namespace: str
) -> None:
    elsewhere = node_group.add_node()
    node_group.apply("victim", an_image_spec(placement={"nodeSelector": {"test/room": "true"}}))
    node_group.refused("victim")
    uid = (objects.get(names.SANDBOX_KIND, "victim", node_group.namespace) or {})["metadata"]["uid"]

    forged = {"labels": _prefixed({"attempt": f"{uid}.1"}), "ownerReferences": [_owner("victim", uid)]}
    for _ in range(3):  # Try three times, because the garbage collector may delete this Pod before the check.
        objects.create(_a_pod(other_namespace, "victim", elsewhere, **forged))
        wait_for(
            lambda: operator.has_logged(f"Pod {other_namespace}/victim", "another namespace"),
            what="the operator logs the Pod",
        )
        assert node_group.status("victim")["phase"] == "Pending"
        objects.delete("Pod", "victim", other_namespace)
        wait_for(lambda: objects.get("Pod", "victim", other_namespace) is None, what="it is gone")
    objects.create(_a_pod(other_namespace, "victim", elsewhere, **forged))
    objects.patch("Node", elsewhere, {"metadata": {"labels": {"test/room": "true"}}})

    assert node_group.running("victim")["placement"]["attempt"] == 1
    assert node_group.pod("victim")["metadata"]["labels"][names.ATTEMPT_LABEL] == f"{uid}.1"
    assert json.dumps(node_group.status("victim")).count("PodLost") == 0


def test_sandbox_runs_even_if_the_pod_of_another_sandbox_carries_the_id_label_meant_for_its_own_pod(
    node_group: NodeGroup, objects: Objects, operator: OperatorProgram
) -> None:
    taken, free = node_group.add_nodes(2)
    waiting = {"nodeSelector": {"test/room": "true"}}
    node_group.apply("victim", an_image_spec(placement=waiting))
    node_group.apply("thief", an_image_spec(placement=waiting))
    for name in ("victim", "thief"):
        node_group.refused(name)
    victim, thief = (
        (objects.get(names.SANDBOX_KIND, name, node_group.namespace) or {})["metadata"]["uid"]
        for name in ("victim", "thief")
    )

    forged = {"labels": _prefixed({"attempt": f"{victim}.1"}), "ownerReferences": [_owner("thief", thief)]}
    objects.create(_a_pod(node_group.namespace, "thief", taken, **forged))
    node_group.running("thief")
    objects.patch("Node", free, {"metadata": {"labels": {"test/room": "true"}}})

    assert node_group.running("victim")["placement"]["attempt"] == 1
    assert node_group.status("thief")["phase"] == "Running"
