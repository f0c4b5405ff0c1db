"""Tests how a Node is reduced to the facts that placement needs."""

import json
from typing import Any

import msgspec
import pytest

from sandberth.core.nodes.facts import Allocatable, NodeFacts, Taint
from sandberth.kube.api.store import Key
from sandberth.kube.resources.nodes import convert_node, decode_node, node_facts, node_key


def a_node(*, spec: dict[str, Any] | None = None, status: dict[str, Any] | None = None) -> dict[str, Any]:
    return {
        "kind": "Node",
        "metadata": {"name": "node-1", "uid": "node-uid", "resourceVersion": "9", "labels": {"zone": "a"}},
        "spec": {"podCIDR": "10.0.0.0/24", **(spec or {})},
        "status": {
            "allocatable": {
                "cpu": "191500m",
                "memory": "512Gi",
                "ephemeral-storage": "95551679124",
                "pods": "500",
                "example.com/gpu": "8",
                "hugepages-2Mi": "0",
            },
            "conditions": [{"type": "MemoryPressure", "status": "False"}, {"type": "Ready", "status": "True"}],
            "images": [{"names": ["x"], "sizeBytes": 1}],
            **(status or {}),
        },
    }


def facts_of(document: dict[str, Any]) -> NodeFacts:
    return node_facts(convert_node(document))


def test_cached_node_keeps_the_fields_needed_to_place_sandboxes() -> None:
    taint = {"key": "dedicated", "value": "x", "effect": "NoSchedule", "timeAdded": "2026-11-30T08:00:00Z"}
    document = a_node(spec={"taints": [taint, {"key": "k", "effect": "NoExecute"}]})

    found = facts_of(document)

    assert found == NodeFacts(
        uid="node-uid",
        name="node-1",
        labels={"zone": "a"},
        taints=(Taint("dedicated", "x", "NoSchedule"), Taint("k", "", "NoExecute")),
        ready=True,
        cordoned=False,
        allocatable=Allocatable(
            cpu_millicores=191_500,
            memory_bytes=512 * 2**30,
            ephemeral_storage_bytes=95_551_679_124,
            pods=500,
            extended={"example.com/gpu": 8, "hugepages-2Mi": 0},
        ),
    )


def test_cached_node_is_the_same_whether_decoded_from_json_or_a_dictionary() -> None:
    content = json.dumps(a_node()).encode()

    assert node_facts(decode_node(content)) == facts_of(a_node())


@pytest.mark.parametrize("status", ["False", "Unknown"])
def test_node_is_not_ready_unless_its_ready_condition_is_true(status: str) -> None:
    assert not facts_of(a_node(status={"conditions": [{"type": "Ready", "status": status}]})).ready
    assert not facts_of(a_node(status={"conditions": None})).ready


def test_unschedulable_node_is_marked_as_cordoned() -> None:
    assert facts_of(a_node(spec={"unschedulable": True})).cordoned


def test_node_without_a_status_has_no_allocatable_resources_and_is_not_ready() -> None:
    found = facts_of({"metadata": {"name": "n", "uid": "u"}})

    assert found.allocatable == Allocatable()
    assert found.labels == {}
    assert not found.ready


def test_invalid_allocatable_quantity_counts_as_zero() -> None:
    found = facts_of(a_node(status={"allocatable": {"cpu": "many", "memory": "-1Gi", "pods": "10"}}))

    assert found.allocatable == Allocatable(pods=10)


def test_cache_key_of_a_node_has_no_namespace() -> None:
    assert node_key(convert_node(a_node())) == Key("node-uid", "", "node-1", 9)


def test_malformed_node_raises_a_decoding_error() -> None:
    with pytest.raises(msgspec.MsgspecError):
        facts_of({"metadata": {}})
