"""Reads the rules by which a Pod's place depends on other Pods: required affinity, anti-affinity and topology spread.

The functions expect a pod spec that the API server has accepted, and skip anything that is malformed.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

from sandberth.core.nodes.constraints import Requirement
from sandberth.kube.names import NODE_FULL_LABEL
from sandberth.kube.resources.podmodel import Slim


class _Expression(Slim):
    key: str
    operator: str
    values: tuple[str, ...] | None = None


class _Selector(Slim):
    match_labels: dict[str, str] | None = None
    match_expressions: list[_Expression] | None = None


class _Term(Slim):
    topology_key: str = ""
    label_selector: _Selector | None = None
    match_label_keys: list[str] | None = None
    mismatch_label_keys: list[str] | None = None
    namespaces: list[str] | None = None
    namespace_selector: Any = None
    when_unsatisfiable: str = "DoNotSchedule"


class _WeightedTerm(Slim):
    pod_affinity_term: _Term


class _Rules(Slim):
    required_during_scheduling_ignored_during_execution: list[_Term] | None = None
    preferred_during_scheduling_ignored_during_execution: list[_WeightedTerm] | None = None


class _Affinity(Slim):
    pod_affinity: _Rules | None = None
    pod_anti_affinity: _Rules | None = None


@dataclass(frozen=True, slots=True)
class PodTerm:
    """Selects other Pods. The rule applies to all nodes that have the same value of the label `topology_key`."""

    topology_key: str
    requirements: tuple[Requirement, ...]
    # The namespaces in which the affinity or spread term selects Pods, or None for all. A `namespaceSelector` is not
    # evaluated and gives None, so the term may select more Pods here than in kube-scheduler.
    namespaces: tuple[str, ...] | None
    # The label keys that the affinity or spread term reads, from its own Pod or from the Pods it selects.
    label_keys: frozenset[str]

    def selects(self, namespace: str, labels: Mapping[str, str]) -> bool:
        """Return whether the term selects a Pod with these labels."""
        is_in_scope = self.namespaces is None or namespace in self.namespaces
        return is_in_scope and all(each.holds(labels) for each in self.requirements)

    @property
    def selectors(self) -> list[str]:
        """The term's requirements in the syntax of the API's labelSelector parameter."""
        forms = {"Exists": "{key}", "DoesNotExist": "!{key}", "In": "{key} in ({0})", "NotIn": "{key} notin ({0})"}
        return [forms[each.operator].format(",".join(each.values), key=each.key) for each in self.requirements]


def anti_affinity_terms(affinity: Any, namespace: str, labels: Mapping[str, str]) -> list[PodTerm]:
    """Return the required anti-affinity in the `affinity` field of a Pod with this namespace and these labels."""
    # The term that the operator adds for autoscalers is no rule of the user.
    return [term for term in _all_anti_affinity(affinity, namespace, labels) if term.label_keys != {NODE_FULL_LABEL}]


def full_node_term(affinity: Any, namespace: str) -> PodTerm | None:
    """Return the term that the operator adds for autoscalers, if a Pod has it."""
    terms = _all_anti_affinity(affinity, namespace, {})
    return next((term for term in terms if term.label_keys == {NODE_FULL_LABEL}), None)


def _all_anti_affinity(affinity: Any, namespace: str, labels: Mapping[str, str]) -> list[PodTerm]:
    rules = affinity.get("podAntiAffinity") if isinstance(affinity, Mapping) else None
    required = rules.get("requiredDuringSchedulingIgnoredDuringExecution") if isinstance(rules, Mapping) else None
    return _terms(required, namespace, labels)


def crosses_namespaces(affinity: Any) -> bool:
    """Return whether any term about other Pods, required or preferred, names or selects namespaces."""
    try:
        parsed = msgspec.convert(affinity or {}, _Affinity)
    except msgspec.ValidationError:
        return False
    terms: list[_Term] = []
    for rules in filter(None, (parsed.pod_affinity, parsed.pod_anti_affinity)):
        terms += rules.required_during_scheduling_ignored_during_execution or ()
        terms += (each.pod_affinity_term for each in rules.preferred_during_scheduling_ignored_during_execution or ())
    return any(term.namespaces or term.namespace_selector is not None for term in terms)


def spread_terms(spec: Mapping[str, Any], namespace: str, labels: Mapping[str, str]) -> list[PodTerm]:
    """Return the topology spread constraints that can keep a Pod with this spec from being scheduled."""
    return _terms(spec.get("topologySpreadConstraints"), namespace, labels)


def _terms(given: Any, namespace: str, labels: Mapping[str, str]) -> list[PodTerm]:
    try:
        terms = msgspec.convert(given, list[_Term]) if given else []
    except msgspec.ValidationError:
        return []
    found = []
    for term in terms:
        if term.label_selector is None or term.when_unsatisfiable != "DoNotSchedule":
            continue
        selector = term.label_selector
        same = term.match_label_keys or []
        other = term.mismatch_label_keys or []
        requirements = (
            *(Requirement(key, "In", (value,)) for key, value in (selector.match_labels or {}).items()),
            *(Requirement(each.key, each.operator, each.values or ()) for each in selector.match_expressions or ()),
            *(Requirement(key, "In", (labels[key],)) for key in same if key in labels),
            *(Requirement(key, "NotIn", (labels[key],)) for key in other if key in labels),
        )
        namespaces = None if term.namespace_selector is not None else tuple(term.namespaces or [namespace])
        keys = frozenset({*same, *other, *(each.key for each in requirements)})
        found.append(PodTerm(term.topology_key, requirements, namespaces, keys))
    return found
