"""Tests reading node constraints from a Pod spec."""

from typing import Any

import pytest

from sandberth.core.nodes.constraints import PodToleration, Rejection, Requirement, Term
from sandberth.kube.resources.constraints import (
    RuntimeClass,
    _Scheduling,
    _Toleration,
    constraints_of,
    merged_selector,
    volume_terms,
)
from sandberth.kube.resources.podrequests import PodSpecError
from tests.support.builders import a_node


def _required(*terms: dict[str, Any]) -> dict[str, Any]:
    return {
        "affinity": {
            "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": list(terms)}}
        }
    }


def test_pod_spec_without_scheduling_fields_has_no_constraints() -> None:
    constraints = constraints_of({"containers": []})

    assert constraints.node_selector == ()
    assert constraints.affinity is None
    assert constraints.tolerations == ()
    assert constraints.architecture is None


@pytest.mark.parametrize(
    "spec",
    [
        {"nodeSelector": None, "affinity": None, "tolerations": None},
        {"affinity": {}},
        {"affinity": {"nodeAffinity": None}},
        {"affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": []}}},
        {"affinity": {"podAffinity": {"anything": 1}}},
    ],
)
def test_empty_or_preferred_scheduling_fields_add_no_constraints(spec: dict[str, Any]) -> None:
    assert constraints_of(spec) == constraints_of({})


def test_placement_constraints_of_a_pod_include_its_node_selector_tolerations_and_architecture() -> None:
    constraints = constraints_of(
        {
            "nodeSelector": {"zone": "b", "disk": "ssd"},
            "tolerations": [
                {"key": "team", "value": "a", "effect": "NoSchedule", "tolerationSeconds": 5},
                {"operator": "Exists"},
            ],
        },
        architecture="arm64",
    )

    assert constraints.node_selector == (("disk", "ssd"), ("zone", "b"))
    assert constraints.tolerations == (
        PodToleration(key="team", operator="Equal", value="a", effect="NoSchedule"),
        PodToleration(operator="Exists"),
    )
    assert constraints.architecture == "arm64"


def test_required_node_affinity_is_parsed_into_separate_terms() -> None:
    constraints = constraints_of(
        _required(
            {"matchExpressions": [{"key": "zone", "operator": "In", "values": ["a", "b"]}]},
            {"matchFields": [{"key": "metadata.name", "operator": "NotIn", "values": ["n"]}]},
            {},
        )
    )

    assert constraints.affinity == (
        Term(expressions=(Requirement("zone", "In", ("a", "b")),)),
        Term(fields=(Requirement("metadata.name", "NotIn", ("n",)),)),
        Term(),
    )


def test_required_node_affinity_without_terms_is_distinguished_from_no_node_affinity() -> None:
    assert constraints_of(_required()).affinity == ()


@pytest.mark.parametrize(
    ("spec", "named"),
    [
        ({"nodeSelector": {"zone": 1}}, "nodeSelector"),
        ({"nodeSelector": "zone=a"}, "nodeSelector"),
        ({"tolerations": [{"key": 5}]}, "tolerations[0].key"),
        (_required({"matchExpressions": [{"operator": "In"}]}), "matchExpressions[0]"),
        (_required({"matchExpressions": [{"key": "a", "operator": "In", "values": "b"}]}), "values"),
    ],
)
def test_malformed_scheduling_field_is_named_in_the_error(spec: dict[str, Any], named: str) -> None:
    with pytest.raises(PodSpecError) as caught:
        constraints_of(spec)

    assert str(caught.value).startswith("podTemplate.spec: ")
    assert named in str(caught.value)


def test_node_selector_and_tolerations_of_a_runtime_class_are_added_to_those_of_the_pod() -> None:
    runtime_class = RuntimeClass(
        _Scheduling({"runtime": "kata"}, [_Toleration(key="kata", operator="Exists")]), {"podFixed": {"cpu": "250m"}}
    )

    constraints = constraints_of(
        {"nodeSelector": {"zone": "a"}, "tolerations": [{"operator": "Exists"}]}, runtime_class=runtime_class
    )

    assert constraints.node_selector == (("runtime", "kata"), ("zone", "a"))
    assert constraints.tolerations == (PodToleration(operator="Exists"), PodToleration("kata", "Exists"))
    assert runtime_class.pod_overhead == {"cpu": "250m"}


def test_empty_runtime_class_adds_no_placement_constraints_or_overhead_to_a_pod() -> None:
    assert constraints_of({}, runtime_class=RuntimeClass()) == constraints_of({})
    assert RuntimeClass().pod_overhead == {}


def test_error_for_a_node_selector_that_conflicts_with_the_runtime_class_shows_both_values() -> None:
    runtime_class = RuntimeClass(_Scheduling({"zone": "b"}))

    with pytest.raises(PodSpecError, match=r"podTemplate\.spec asks for zone=a, its RuntimeClass for zone=b"):
        constraints_of({"nodeSelector": {"zone": "a"}}, runtime_class=runtime_class)


def test_two_node_selectors_without_conflicting_values_are_merged_into_one() -> None:
    assert merged_selector({"a": "1", "b": "2"}, {"b": "2", "c": "3"}, "here", "there") == {
        "a": "1",
        "b": "2",
        "c": "3",
    }


# --- Node affinity of PersistentVolumes ---


def a_volume(affinity: Any) -> dict[str, Any]:
    return {"spec": {"nodeAffinity": affinity}}


def test_node_affinity_of_a_persistent_volume_excludes_nodes_that_do_not_match_it() -> None:
    here = {"key": "kubernetes.io/hostname", "operator": "In", "values": ["node-1"]}

    terms = volume_terms(a_volume({"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}}))

    assert terms is not None
    constraints = constraints_of({}, volumes=(terms,))
    assert constraints.rejection(a_node("node-1", labels={"kubernetes.io/hostname": "node-1"})) is None
    elsewhere = a_node("node-2", labels={"kubernetes.io/hostname": "node-2"})
    assert constraints.rejection(elsewhere) is Rejection.VOLUME


@pytest.mark.parametrize(
    "volume",
    [
        {},
        {"spec": {}},
        a_volume(None),
        a_volume({}),
        a_volume({"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "a", "operator": "Near"}]}]}}),
        a_volume({"required": 5}),
    ],
)
def test_persistent_volume_with_missing_or_malformed_node_affinity_excludes_no_node(volume: dict[str, Any]) -> None:
    assert volume_terms(volume) is None
