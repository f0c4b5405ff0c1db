"""Unusual or broken Nodes are either used normally or never chosen, and do not affect other nodes."""

from typing import Any

import pytest
from kubernetes.client.exceptions import ApiException

from sandberth.kube import names
from tests.integration.support.applying import an_image_spec
from tests.integration.support.harness import Object, Objects, OperatorProgram, wait_for
from tests.integration.support.node_group import VIEW_SECONDS, NodeGroup, condition

pytestmark = pytest.mark.integration
ALLOCATABLE = {"cpu": "4", "memory": "16Gi", "pods": "110"}


def _add(node_group: NodeGroup, objects: Objects, name: str, status: Object | None = None, **metadata: Any) -> None:
    """Create a Node with exactly the given fields, and wait until it has a NodeCapacity."""
    labels = node_group.selector | metadata.pop("labels", {})
    body: Object = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels, **metadata}}
    objects.create(body if status is None else {**body, "status": status})
    node_group.nodes.append(name)
    wait_for(lambda: node_group.capacity(name), what=f"the NodeCapacity of {name}")


NAMES = {
    "of digits": "12345",
    "of one letter": "x",
    "of many parts": "a.b-c.0.d",
    "like a flag": "best-of-k",
    "like a boolean": "true",
    "of 253 characters": ".".join(["n" * 62] * 4) + "x",
}


@pytest.mark.parametrize("name", NAMES.values(), ids=NAMES.keys())
def test_sandbox_runs_on_a_node_with_an_unusual_name(node_group: NodeGroup, objects: Objects, name: str) -> None:
    _add(node_group, objects, name, {"capacity": ALLOCATABLE, "allocatable": ALLOCATABLE})

    node_group.apply("box", an_image_spec(placement={"preferredNode": name}))

    assert node_group.running("box")["nodeName"] == name


BROKEN: dict[str, Object | None] = {
    "no status": None,
    "no capacity": {"capacity": {}, "allocatable": {}},
    "no CPU": {"allocatable": {"memory": "16Gi", "pods": "110"}},
    "no memory": {"allocatable": {"cpu": "4", "pods": "110"}},
    "no room for Pods": {"allocatable": {"cpu": "4", "memory": "16Gi"}},
    "zero of all": {"allocatable": {"cpu": "0", "memory": "0", "pods": "0"}},
    "a negative CPU": {"allocatable": {**ALLOCATABLE, "cpu": "-4"}},
    "a negative memory": {"allocatable": {**ALLOCATABLE, "memory": "-16Gi"}},
    "negative Pods": {"allocatable": {**ALLOCATABLE, "pods": "-1"}},
}


@pytest.mark.parametrize("status", BROKEN.values(), ids=BROKEN.keys())
def test_node_with_missing_zero_or_negative_allocatable_is_reported_full_and_never_chosen(
    node_group: NodeGroup, objects: Objects, status: Object | None
) -> None:
    name = f"{node_group.name}-broken"
    try:
        _add(node_group, objects, name, status, labels={"kubernetes.io/hostname": name})
    except ApiException as refusal:
        assert "status.allocatable" in str(refusal.body)  # noqa: PT017 - refused by field is as good
        return
    good = node_group.add_node()

    sandboxes = [f"box-{number}" for number in range(3)]
    for box in sandboxes:
        node_group.apply(box)
    node_group.running(*sandboxes)
    node_group.apply("only-there", an_image_spec(placement={"nodeSelector": {"kubernetes.io/hostname": name}}))

    assert set(node_group.nodes_of()) == {good}
    node_group.refused("only-there")

    def schedulable() -> tuple[str | None, str | None]:
        found = condition((node_group.capacity(name) or {}).get("status") or {}, "Schedulable")
        return found.get("status"), found.get("reason")

    wait_for(lambda: schedulable() == ("False", "Full"), VIEW_SECONDS, f"the node is reported as full, {schedulable()}")


WRONG = {
    "text": {"allocatable": {**ALLOCATABLE, "cpu": "lots"}},
    "NaN": {"allocatable": {**ALLOCATABLE, "cpu": "NaN"}},
    "another script": {"allocatable": {**ALLOCATABLE, "memory": "٣"}},
    "a list": {"allocatable": ["cpu"]},
}


@pytest.mark.parametrize("status", WRONG.values(), ids=WRONG.keys())
def test_api_server_rejects_a_node_whose_allocatable_is_not_a_quantity(
    node_group: NodeGroup, objects: Objects, operator: OperatorProgram, status: Object
) -> None:
    with pytest.raises(ApiException) as refusal:
        _add(node_group, objects, f"{node_group.name}-wrong", status)

    assert refusal.value.status in {400, 422}
    assert objects.get(names.NODECAPACITY_KIND, f"{node_group.name}-wrong") is None


def test_placement_handles_a_node_with_thousands_of_labels_and_taints(node_group: NodeGroup, objects: Objects) -> None:
    labels = {f"example.com/label-{number}": "v" * 60 for number in range(3000)}
    crowded = f"{node_group.name}-crowded"
    _add(node_group, objects, crowded, {"capacity": ALLOCATABLE, "allocatable": ALLOCATABLE}, labels=labels)
    good = node_group.add_node()
    taints = [{"key": f"example.com/taint-{number}", "effect": "NoSchedule"} for number in range(2000)]
    node_group.set_node(crowded, taints=taints)
    node_group.wait_unschedulable(crowded)

    node_group.apply("box", an_image_spec(placement={"nodeSelector": {"example.com/label-2999": "v" * 60}}))
    node_group.refused("box", text="1 Tainted")
    node_group.apply("other")

    assert node_group.running("other")["nodeName"] == good
    node_group.set_node(crowded, taints=[])
    assert node_group.running("box")["nodeName"] == crowded
