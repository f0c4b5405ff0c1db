"""Finds the nodes that a Pod's preferred node affinity ranks highest."""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from sandberth.core.nodes.constraints import Term
from sandberth.core.nodes.facts import NodeFacts
from sandberth.core.placement.fleet import Fleet
from sandberth.kube.resources.constraints import constraints_of

# The limit on label comparisons for one Pod's preferred node affinity. A costlier affinity is ignored, so that it
# cannot delay other Pods.
_MAX_COMPARISONS = 100_000


class _Preference(msgspec.Struct):
    weight: int
    preference: dict[str, Any]


class _NodeAffinity(msgspec.Struct, rename={"preferred": "preferredDuringSchedulingIgnoredDuringExecution"}):
    preferred: list[_Preference] | None = None


class _Affinity(msgspec.Struct, rename="camel"):
    node_affinity: _NodeAffinity | None = None


def most_preferred(spec: Mapping[str, Any], node_names: list[str], fleet: Fleet) -> list[str]:
    """Return the nodes with the highest sum of weights; none if the affinity is absent or too large.

    Raises ValueError or PodSpecError if the affinity is invalid.
    """
    if not spec.get("affinity"):
        return []
    affinity = msgspec.convert(spec["affinity"], _Affinity).node_affinity
    if affinity is None or not affinity.preferred:
        return []
    preferences = affinity.preferred
    terms = _parse_terms(preferences)
    comparisons_per_node = sum(_comparisons(term) for term in terms)
    if comparisons_per_node * len(node_names) > _MAX_COMPARISONS:
        return []

    def total_weight(node: NodeFacts) -> int:
        return sum(preference.weight for preference, term in zip(preferences, terms, strict=True) if term.matches(node))

    weights = {}
    for name in node_names:
        if (node := fleet.by_name(name)) is not None:
            weights[name] = total_weight(node.facts)
    highest = max(weights.values(), default=0)
    return [name for name, weight in weights.items() if weight == highest]


def _parse_terms(preferences: list[_Preference]) -> Sequence[Term]:
    """Parse preferred terms as if they were required ones, which have the same format."""
    selector = {"nodeSelectorTerms": [each.preference for each in preferences]}
    required = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": selector}}
    return constraints_of({"affinity": required}).affinity or ()


def _comparisons(term: Term) -> int:
    """Estimate the cost of matching a term: one for the term, and one for each requirement and each of its values."""
    requirements = (*term.expressions, *term.fields)
    return 1 + len(requirements) + sum(len(requirement.values) for requirement in requirements)
