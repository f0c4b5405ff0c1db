"""Finds the nodes that a Pod's preferred node affinity ranks highest."""

from collections.abc import Mapping
from typing import Any

import msgspec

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
    affinity = msgspec.convert(spec.get("affinity") or {}, _Affinity).node_affinity
    if affinity is None or not affinity.preferred:
        return []
    selector = {"nodeSelectorTerms": [each.preference for each in affinity.preferred]}
    required = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": selector}}
    terms = constraints_of({"affinity": required}).affinity or ()
    size = len(terms) + sum(1 + len(each.values) for term in terms for each in (*term.expressions, *term.fields))
    if size * len(node_names) > _MAX_COMPARISONS:
        return []
    weights = {
        name: sum(each.weight for each, term in zip(affinity.preferred, terms, strict=True) if term.matches(node.facts))
        for name in node_names
        if (node := fleet.by_name(name)) is not None
    }
    highest = max(weights.values(), default=0)
    return [name for name, weight in weights.items() if weight == highest]
