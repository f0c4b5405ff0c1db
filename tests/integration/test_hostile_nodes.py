"""Unusual or broken Nodes are either used normally or never chosen, and do not affect other nodes."""

from collections.abc import Iterator
from typing import Any

import pytest
from kubernetes.client.exceptions import ApiException

from sandberth.cluster.local import LocalCluster
from sandberth.kube import names
from tests.integration.applying import an_image_spec
from tests.integration.bed import Object, Objects, OperatorProgram, wait_for
from tests.integration.berths import VIEW_SECONDS, Berths, berths_in, condition

pytestmark = pytest.mark.integration
ROOM = {"cpu": "4", "memory": "16Gi", "pods": "110"}


@pytest.fixture
def berths(cluster: LocalCluster, objects: Objects, operator: OperatorProgram, home: str) -> Iterator[Berths]:
    with berths_in(cluster, objects, home, operator) as made:
        yield made


def _add(berths: Berths, objects: Objects, name: str, status: Object | None = None, **metadata: Any) -> None:
    """Create a Node as it is given, and wait until it has its NodeCapacity."""
    labels = berths.selector | metadata.pop("labels", {})
    body: Object = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels, **metadata}}
    objects.create(body if status is None else {**body, "status": status})
    berths.nodes.append(name)
    wait_for(lambda: berths.capacity(name), what=f"the NodeCapacity of {name}")


NAMES = {
    "of digits": "12345",
    "of one letter": "x",
    "of many parts": "a.b-c.0.d",
    "like a flag": "best-of-k",
    "like a boolean": "true",
    "of 253 characters": ".".join(["n" * 62] * 4) + "x",
}


@pytest.mark.parametrize("name", NAMES.values(), ids=NAMES.keys())
def test_sandbox_runs_on_a_node_with_an_unusual_name(berths: Berths, objects: Objects, name: str) -> None:
    _add(berths, objects, name, {"capacity": ROOM, "allocatable": ROOM})

    berths.apply("box", an_image_spec(placement={"preferredNode": name}))

    assert berths.running("box")["nodeName"] == name


BROKEN: dict[str, Object | None] = {
    "no status": None,
    "no capacity": {"capacity": {}, "allocatable": {}},
    "no CPU": {"allocatable": {"memory": "16Gi", "pods": "110"}},
    "no memory": {"allocatable": {"cpu": "4", "pods": "110"}},
    "no room for Pods": {"allocatable": {"cpu": "4", "memory": "16Gi"}},
    "zero of all": {"allocatable": {"cpu": "0", "memory": "0", "pods": "0"}},
    "a negative CPU": {"allocatable": {**ROOM, "cpu": "-4"}},
    "a negative memory": {"allocatable": {**ROOM, "memory": "-16Gi"}},
    "negative Pods": {"allocatable": {**ROOM, "pods": "-1"}},
}


@pytest.mark.parametrize("status", BROKEN.values(), ids=BROKEN.keys())
def test_node_with_missing_zero_or_negative_allocatable_is_never_chosen_and_reported_full(
    berths: Berths, objects: Objects, status: Object | None
) -> None:
    name = f"{berths.name}-broken"
    try:
        _add(berths, objects, name, status, labels={"kubernetes.io/hostname": name})
    except ApiException as refusal:
        assert "status.allocatable" in str(refusal.body)  # noqa: PT017 - refused by field is as good
        return
    good = berths.add_node()

    boxes = [f"box-{number}" for number in range(3)]
    for box in boxes:
        berths.apply(box)
    berths.running(*boxes)
    berths.apply("only-there", an_image_spec(placement={"nodeSelector": {"kubernetes.io/hostname": name}}))

    assert set(berths.nodes_of()) == {good}
    berths.refused("only-there")

    def schedulable() -> tuple[str | None, str | None]:
        found = condition((berths.capacity(name) or {}).get("status") or {}, "Schedulable")
        return found.get("status"), found.get("reason")

    wait_for(lambda: schedulable() == ("False", "Full"), VIEW_SECONDS, f"it says so, {schedulable()}")


WRONG = {
    "text": {"allocatable": {**ROOM, "cpu": "lots"}},
    "NaN": {"allocatable": {**ROOM, "cpu": "NaN"}},
    "another script": {"allocatable": {**ROOM, "memory": "٣"}},
    "a list": {"allocatable": ["cpu"]},
}


@pytest.mark.parametrize("status", WRONG.values(), ids=WRONG.keys())
def test_api_server_rejects_a_node_whose_allocatable_is_not_a_quantity(
    berths: Berths, objects: Objects, operator: OperatorProgram, status: Object
) -> None:
    with pytest.raises(ApiException) as refusal:
        _add(berths, objects, f"{berths.name}-wrong", status)

    assert refusal.value.status in {400, 422}
    assert objects.get(names.NODECAPACITY_KIND, f"{berths.name}-wrong") is None


def test_placement_handles_a_node_with_thousands_of_labels_and_taints(berths: Berths, objects: Objects) -> None:
    labels = {f"example.com/label-{number}": "v" * 60 for number in range(3000)}
    crowded = f"{berths.name}-crowded"
    _add(berths, objects, crowded, {"capacity": ROOM, "allocatable": ROOM}, labels=labels)
    good = berths.add_node()
    taints = [{"key": f"example.com/taint-{number}", "effect": "NoSchedule"} for number in range(2000)]
    berths.set_node(crowded, taints=taints)
    berths.closed(crowded)

    berths.apply("box", an_image_spec(placement={"nodeSelector": {"example.com/label-2999": "v" * 60}}))
    berths.refused("box", text="1 Tainted")
    berths.apply("other")

    assert berths.running("other")["nodeName"] == good
    berths.set_node(crowded, taints=[])
    assert berths.running("box")["nodeName"] == crowded
