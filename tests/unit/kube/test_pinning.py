"""Tests pinning a Pod to its chosen node by affinity, so that kube-scheduler still checks its other constraints."""

from typing import Any

import pytest

from sandberth.control.scheduling.requirements import requirements_of
from sandberth.core.nodes.constraints import Constraints
from sandberth.kube import names
from sandberth.kube.podbuilding.building import build_pod
from sandberth.kube.podbuilding.pinning import pin
from sandberth.kube.resources.constraints import constraints_of
from tests.support.builders import a_node
from tests.unit.sandbox_specs import a_sandbox, a_template

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
NAMED = {"key": "metadata.name", "operator": "In", "values": ["node-a"]}
SSD = {"key": "disk", "operator": "In", "values": ["ssd"]}
EAST = {"key": "zone", "operator": "In", "values": ["east"]}
SPREAD = {"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {}}


def pinned(*, selects_nodes: bool = False, **pod_spec: Any) -> dict[str, Any]:
    pin(pod_spec, "node-a", selects_nodes=selects_nodes)
    return pod_spec


def required_terms(pod_spec: dict[str, Any]) -> list[dict[str, Any]]:
    terms: list[dict[str, Any]] = pod_spec["affinity"]["nodeAffinity"][REQUIRED]["nodeSelectorTerms"]
    return terms


def demands(pod_spec: dict[str, Any]) -> Constraints:
    return constraints_of(pod_spec)


@pytest.mark.parametrize("affinity", [None, {}, {"nodeAffinity": None}, {"nodeAffinity": {REQUIRED: None}}])
def test_pinning_a_pod_to_a_node_adds_a_required_node_affinity_if_the_pod_has_none(affinity: Any) -> None:
    assert required_terms(pinned(affinity=affinity)) == [{"matchFields": [NAMED]}]


def test_pinning_a_pod_to_a_node_adds_the_node_to_each_required_affinity_term_and_keeps_other_affinities() -> None:
    other = {"key": "metadata.name", "operator": "NotIn", "values": ["node-b"]}
    own = [{"matchExpressions": [SSD]}, {"matchExpressions": [EAST], "matchFields": [other]}]
    preferred = [{"weight": 1, "preference": {"matchExpressions": [SSD]}}]
    pods = {REQUIRED: [{"topologyKey": "zone"}]}

    spec = pinned(
        affinity={"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": own}, PREFERRED: preferred}, "podAffinity": pods}
    )

    assert required_terms(spec) == [
        {"matchExpressions": [SSD], "matchFields": [NAMED]},
        {"matchExpressions": [EAST], "matchFields": [other, NAMED]},
    ]
    assert spec["affinity"]["nodeAffinity"][PREFERRED] == preferred
    assert spec["affinity"]["podAffinity"] == pods
    assert own[0] == {"matchExpressions": [SSD]}, "the Sandbox's own template is left as it is"


def test_pinning_a_pod_to_a_node_drops_the_empty_terms_of_its_required_node_affinity() -> None:
    spec = pinned(affinity={"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [{}, {"matchExpressions": [SSD]}]}}})

    assert required_terms(spec) == [{"matchExpressions": [SSD], "matchFields": [NAMED]}]


@pytest.mark.parametrize("labels", [{}, {"disk": "ssd"}, {"zone": "east"}, {"disk": "ssd", "zone": "east"}])
@pytest.mark.parametrize("name", ["node-a", "node-b"])
def test_pinned_pod_is_limited_to_the_chosen_node_and_still_obeys_its_original_node_affinity(
    name: str, labels: dict[str, str]
) -> None:
    affinity = {
        "nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [{"matchExpressions": [SSD]}, {"matchExpressions": [EAST]}]}}
    }
    node = a_node(name, labels=labels)

    own = demands({"affinity": affinity}).rejection(node)
    now = demands(pinned(affinity=affinity)).rejection(node)

    assert (now is None) == (own is None and name == "node-a")


def test_pinning_a_pod_to_a_node_sets_node_affinity_policy_to_ignore_in_hard_topology_spread_constraints() -> None:
    ignoring = {**SPREAD, "nodeAffinityPolicy": "Ignore"}
    loose = {**SPREAD, "whenUnsatisfiable": "ScheduleAnyway"}

    spec = pinned(topologySpreadConstraints=[SPREAD, {**SPREAD, "nodeAffinityPolicy": "Honor"}, ignoring, loose])

    assert spec["topologySpreadConstraints"] == [ignoring, ignoring, ignoring, loose]
    assert required_terms(spec) == [{"matchFields": [NAMED]}]


def test_pod_with_topology_spread_and_a_node_selector_prefers_the_chosen_node_but_does_not_require_it() -> None:
    spec = pinned(topologySpreadConstraints=[SPREAD], nodeSelector={"disk": "ssd"}, selects_nodes=True)

    assert spec["topologySpreadConstraints"] == [SPREAD]
    wish = {"weight": 100, "preference": {"matchFields": [NAMED]}}
    assert spec["affinity"] == {"nodeAffinity": {PREFERRED: [wish]}}


def test_pod_requires_the_chosen_node_if_its_topology_spread_sets_node_affinity_policy_to_ignore() -> None:
    ignoring = {**SPREAD, "nodeAffinityPolicy": "Ignore"}

    spec = pinned(topologySpreadConstraints=[ignoring], nodeSelector={"disk": "ssd"}, selects_nodes=True)

    assert required_terms(spec) == [{"matchFields": [NAMED]}]


@pytest.mark.parametrize(
    "fields",
    [
        {"topologySpreadConstraints": 5},
        {"topologySpreadConstraints": [None, "x", {"nodeAffinityPolicy": {}}]},
        {"topologySpreadConstraints": [SPREAD], "affinity": {"nodeAffinity": {PREFERRED: 5}}, "selects_nodes": True},
    ],
)
def test_pinning_a_pod_to_a_node_leaves_malformed_topology_spread_constraints_unchanged(fields: dict[str, Any]) -> None:
    spec = pinned(**fields)

    assert spec["topologySpreadConstraints"] == fields["topologySpreadConstraints"]


# --- Building the Pod ---


def built(**pod_fields: Any) -> dict[str, Any]:
    sandbox = a_sandbox(a_template(**pod_fields))
    return build_pod(
        sandbox, 2, requirements_of(sandbox.spec), node_name="node-a", node_uid="n-1", overcommit_percent=400
    )


def test_pod_with_a_pvc_is_pinned_to_its_node_through_node_affinity_instead_of_spec_node_name() -> None:
    pod = built(volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}])

    assert "nodeName" not in pod["spec"]
    assert "schedulerName" not in pod["spec"]
    assert required_terms(pod["spec"]) == [{"matchFields": [NAMED]}]
    annotations = pod["metadata"]["annotations"]
    assert (annotations[names.NODE_NAME_ANNOTATION], annotations[names.NODE_UID_ANNOTATION]) == ("node-a", "n-1")


def test_pod_with_topology_spread_and_a_node_selector_gets_preferred_instead_of_required_node_affinity() -> None:
    sandbox = a_sandbox(a_template(topologySpreadConstraints=[SPREAD]) | {"placement": {"nodeSelector": {"a": "b"}}})

    pod = build_pod(
        sandbox, 1, requirements_of(sandbox.spec), node_name="node-a", node_uid="n-1", overcommit_percent=400
    )

    assert PREFERRED in pod["spec"]["affinity"]["nodeAffinity"]
    assert pod["metadata"]["annotations"][names.NODE_NAME_ANNOTATION] == "node-a"


def test_pod_bound_through_spec_node_name_has_no_annotation_that_names_the_chosen_node() -> None:
    pod = built(volumes=[{"name": "data", "emptyDir": {}}])

    assert pod["spec"]["nodeName"] == "node-a"
    assert names.NODE_NAME_ANNOTATION not in pod["metadata"]["annotations"]
