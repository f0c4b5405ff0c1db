"""Pins a Pod that kube-scheduler binds to the chosen node.

The pin is a required node affinity by name, as for DaemonSet Pods. For topology spread, kube-scheduler counts only
nodes that match the Pod's selector and affinity (`nodeAffinityPolicy: Honor`). A pin alone would therefore leave one
domain and satisfy any spread.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from sandberth.core.nodes.constraints import NAME_FIELD

_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
_PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
_MAX_WEIGHT = 100  # The largest weight that a preferred node affinity can have.


def pin(pod_spec: dict[str, Any], node_name: str, *, selects_nodes: bool) -> None:
    """Add a required node affinity for the node, or a preferred one if requiring it would disable topology spread.

    Topology spread counts only nodes that match the Pod's affinity, unless `nodeAffinityPolicy` is `Ignore`. That
    policy would also ignore the Pod's own node selection, so it is set only if `selects_nodes` is False: neither the
    Pod nor its RuntimeClass has a node selector or a required affinity.
    """
    constraints = pod_spec.get("topologySpreadConstraints")
    if not isinstance(constraints, list) or not any(map(_counts_admitted_nodes, constraints)):
        _require(pod_spec, node_name)
    elif selects_nodes:
        _prefer(pod_spec, node_name)
    else:
        pod_spec["topologySpreadConstraints"] = [
            {**constraint, "nodeAffinityPolicy": "Ignore"} if _counts_admitted_nodes(constraint) else constraint
            for constraint in constraints
        ]
        _require(pod_spec, node_name)


def _counts_admitted_nodes(constraint: Any) -> bool:
    return (
        isinstance(constraint, Mapping)
        and constraint.get("whenUnsatisfiable", "DoNotSchedule") == "DoNotSchedule"
        and constraint.get("nodeAffinityPolicy") in (None, "Honor")
    )


def _require(pod_spec: dict[str, Any], node_name: str) -> None:
    """Add the node name to every required affinity term, because a node needs to match only one of the terms."""
    node_affinity = _copy_node_affinity(pod_spec)
    required = node_affinity.get(_REQUIRED)
    terms: list[Mapping[str, Any]] = [{}] if required is None else _not_empty(required["nodeSelectorTerms"])
    node_affinity[_REQUIRED] = {
        "nodeSelectorTerms": [
            {**term, "matchFields": [*(term.get("matchFields") or ()), _named(node_name)]} for term in terms
        ]
    }


def _not_empty(terms: Iterable[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Drop empty affinity terms. They match no node, but would match once the node name is added."""
    return [term for term in terms if term.get("matchExpressions") or term.get("matchFields")]


def _prefer(pod_spec: dict[str, Any], node_name: str) -> None:
    node_affinity = _copy_node_affinity(pod_spec)
    preferences = node_affinity.get(_PREFERRED) or []
    if isinstance(preferences, list):  # If the affinity is malformed, leave it for the API server to reject.
        preference = {"weight": _MAX_WEIGHT, "preference": {"matchFields": [_named(node_name)]}}
        node_affinity[_PREFERRED] = [*preferences, preference]


def _copy_node_affinity(pod_spec: dict[str, Any]) -> dict[str, Any]:
    """Replace the node affinity by a copy and return the copy, so that the Sandbox's template stays unchanged."""
    affinity = pod_spec.get("affinity") or {}
    node_affinity = dict(affinity.get("nodeAffinity") or {})
    pod_spec["affinity"] = {**affinity, "nodeAffinity": node_affinity}
    return node_affinity


def _named(node_name: str) -> dict[str, Any]:
    return {"key": NAME_FIELD, "operator": "In", "values": [node_name]}
