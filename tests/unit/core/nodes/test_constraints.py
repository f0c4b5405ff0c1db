"""Tests that taints, selectors, affinity and architecture are interpreted as in Kubernetes."""

from dataclasses import fields

import pytest

from sandberth.core.nodes.constraints import Constraints, PodToleration, Rejection, Requirement, Term
from sandberth.core.nodes.facts import Taint
from tests.support.builders import a_node

GPU = Taint("vendor/gpu", "yes", "NoSchedule")


@pytest.mark.parametrize(
    ("toleration", "tolerated"),
    [
        (PodToleration(), False),
        (PodToleration(operator="Exists"), True),
        (PodToleration(operator="Exists", effect="NoSchedule"), True),
        (PodToleration(operator="Exists", effect="NoExecute"), False),
        (PodToleration("vendor/gpu", "Exists"), True),
        (PodToleration("vendor/gpu", "Exists", effect="NoExecute"), False),
        (PodToleration("other", "Exists"), False),
        (PodToleration("vendor/gpu", "Equal", "yes"), True),
        (PodToleration("vendor/gpu", "", "yes", "NoSchedule"), True),
        (PodToleration("vendor/gpu", "Equal", "no"), False),
        (PodToleration("vendor/gpu", "Equal"), False),
        (PodToleration("other", "Equal", "yes"), False),
        (PodToleration("vendor/gpu", "Gt", "yes"), False),
    ],
)
def test_toleration_matches_taints_as_in_kubernetes(toleration: PodToleration, tolerated: bool) -> None:
    assert toleration.tolerates(GPU) is tolerated


@pytest.mark.parametrize(
    ("effect", "rejection"),
    [("NoSchedule", Rejection.TAINTED), ("NoExecute", Rejection.TAINTED), ("PreferNoSchedule", None)],
)
def test_hard_taints_reject_a_node_and_prefer_no_schedule_taints_do_not(
    effect: str, rejection: Rejection | None
) -> None:
    node = a_node(taints=(Taint("key", "", effect),))

    assert Constraints().rejection(node) is rejection


def test_node_with_several_taints_is_rejected_unless_every_taint_is_tolerated() -> None:
    node = a_node(taints=(GPU, Taint("team", "red", "NoExecute")))
    one = PodToleration("vendor/gpu", "Exists")
    other = PodToleration("team", "Equal", "red")

    assert Constraints(tolerations=(one,)).rejection(node) is Rejection.TAINTED
    assert Constraints(tolerations=(one, other)).rejection(node) is None


@pytest.mark.parametrize(
    ("requirement", "holds"),
    [
        (Requirement("zone", "In", ("a", "b")), True),
        (Requirement("zone", "In", ("b",)), False),
        (Requirement("zone", "In"), False),
        (Requirement("none", "In", ("a",)), False),
        (Requirement("zone", "NotIn", ("b",)), True),
        (Requirement("zone", "NotIn", ("a",)), False),
        (Requirement("none", "NotIn", ("a",)), True),
        (Requirement("zone", "Exists"), True),
        (Requirement("none", "Exists"), False),
        (Requirement("zone", "DoesNotExist"), False),
        (Requirement("none", "DoesNotExist"), True),
        (Requirement("empty", "Exists"), True),
        (Requirement("empty", "In", ("",)), True),
        (Requirement("cores", "Gt", ("8",)), True),
        (Requirement("cores", "Gt", ("16",)), False),
        (Requirement("cores", "Lt", ("17",)), True),
        (Requirement("cores", "Lt", ("16",)), False),
        (Requirement("below", "Lt", ("-1",)), True),
        (Requirement("cores", "Gt", ("eight",)), False),
        (Requirement("cores", "Gt", ("",)), False),
        (Requirement("cores", "Gt", ("8.5",)), False),
        (Requirement("cores", "Gt", ("1_0",)), False),
        (Requirement("cores", "Gt", (" 8",)), False),
        (Requirement("cores", "Lt", ("9" * 30,)), False),
        (Requirement("cores", "Gt", ()), False),
        (Requirement("cores", "Gt", ("1", "2")), False),
        (Requirement("zone", "Gt", ("1",)), False),
        (Requirement("odd", "Gt", ("1",)), False),
        (Requirement("huge", "Gt", ("1",)), False),
        (Requirement("none", "Lt", ("1",)), False),
        (Requirement("empty", "Lt", ("1",)), False),
        (Requirement("zone", "Like", ("a",)), False),
    ],
)
def test_node_selector_requirement_matches_labels_as_in_kubernetes(requirement: Requirement, holds: bool) -> None:
    labels = {"zone": "a", "cores": "16", "below": "-2", "empty": "", "odd": "1_000", "huge": "9" * 5_000}

    assert requirement.holds(labels) is holds


def test_affinity_term_without_requirements_matches_no_node() -> None:
    assert not Term().matches(a_node())


def test_required_affinity_without_terms_matches_no_node() -> None:
    assert Constraints(affinity=()).rejection(a_node()) is Rejection.NODE_AFFINITY
    assert Constraints(affinity=(Term(),)).rejection(a_node()) is Rejection.NODE_AFFINITY
    assert Constraints(affinity=None).rejection(a_node()) is None


def test_affinity_matches_if_all_requirements_of_any_one_term_are_met() -> None:
    node = a_node(labels={"zone": "a", "disk": "ssd"})
    zone = Requirement("zone", "In", ("a",))
    disk = Requirement("disk", "In", ("hdd",))

    assert Constraints(affinity=(Term((zone, disk)),)).rejection(node) is Rejection.NODE_AFFINITY
    assert Constraints(affinity=(Term((disk,)), Term((zone,)))).rejection(node) is None


@pytest.mark.parametrize(
    ("requirement", "matches"),
    [
        (Requirement("metadata.name", "In", ("node-a",)), True),
        (Requirement("metadata.name", "In", ("node-b",)), False),
        (Requirement("metadata.name", "NotIn", ("node-b",)), True),
        (Requirement("metadata.name", "NotIn", ("node-a",)), False),
        (Requirement("zone", "In", ("a",)), False),
    ],
)
def test_match_fields_select_a_node_by_its_name(requirement: Requirement, matches: bool) -> None:
    node = a_node("node-a", labels={"zone": "a", "metadata.name": "node-b"})

    assert Term(fields=(requirement,)).matches(node) is matches


def test_affinity_term_matches_only_if_both_its_expressions_and_its_fields_match() -> None:
    name = Requirement("metadata.name", "In", ("node-a",))
    zone = Requirement("zone", "Exists")

    assert not Term((zone,), (name,)).matches(a_node("node-a"))
    assert Term((zone,), (name,)).matches(a_node("node-a", labels={"zone": ""}))


def test_node_selector_matches_only_if_every_label_has_the_required_value() -> None:
    constraints = Constraints(node_selector=(("disk", "ssd"), ("zone", "a")))

    assert constraints.rejection(a_node(labels={"disk": "ssd"})) is Rejection.NODE_SELECTOR
    assert constraints.rejection(a_node(labels={"disk": "hdd", "zone": "a"})) is Rejection.NODE_SELECTOR
    assert constraints.rejection(a_node(labels={"disk": "ssd", "zone": "a", "more": ""})) is None


def test_sandbox_that_requires_an_architecture_matches_only_nodes_with_that_arch_label() -> None:
    constraints = Constraints(architecture="arm64")

    assert constraints.rejection(a_node()) is Rejection.ARCHITECTURE
    assert constraints.rejection(a_node(labels={"kubernetes.io/arch": "amd64"})) is Rejection.ARCHITECTURE
    assert constraints.rejection(a_node(labels={"kubernetes.io/arch": "arm64"})) is None


def test_any_constraint_other_than_tolerations_makes_placement_check_each_node_for_a_match() -> None:
    """On Linux nodes without taints, placement skips the constraint check unless a constraint can exclude nodes."""
    demands = {
        "node_selector": (("disk", "ssd"),),
        "affinity": (),
        "architecture": "amd64",
        "volumes": ((),),
        "operating_system": "windows",
    }
    assert {*demands, "tolerations"} == {field.name for field in fields(Constraints)}

    assert [name for name, value in demands.items() if not Constraints(**{name: value}).selective] == []
    assert not Constraints(tolerations=(PodToleration(),)).selective
