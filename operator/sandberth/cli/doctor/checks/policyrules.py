"""Evaluates NetworkPolicies for one connection. They add up, so one rule that allows it is enough."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from sandberth.cli.doctor.checks.installation import Object, Unread
from sandberth.kube.resources.sandboxpool import Selector

_NAME_LABEL = "kubernetes.io/metadata.name"
_PEER_KEYS = {"Ingress": "from", "Egress": "to"}


@dataclass(frozen=True, slots=True)
class Peer:
    """The Pod at one end of a connection."""

    namespace: str
    labels: Mapping[str, str]
    namespace_labels: Mapping[str, str]


def pod_labels_of(workload: Object | Unread, default: Mapping[str, str]) -> Mapping[str, str]:
    if isinstance(workload, Unread):
        return default
    return workload["spec"]["template"].get("metadata", {}).get("labels") or default


def blocking_policies(
    policies: Sequence[Object], pod: Peer, direction: Literal["Ingress", "Egress"], other: Peer | None, port: int
) -> list[str]:
    """Name the policies of `pod` that block a TCP port from or to `other`, which is None for the internet."""
    guards = [each for each in policies if _guards(each, pod, direction)]
    rules = [rule for each in guards for rule in each["spec"].get(direction.lower()) or ()]
    for rule in rules:
        entries = rule.get(_PEER_KEYS[direction])
        has_peer = not entries or any(_is_peer(entry, other, pod.namespace) for entry in entries)
        if has_peer and _covers(rule, port):
            return []
    return [f"{pod.namespace}/{each['metadata']['name']}" for each in guards]


def _guards(policy: Object, pod: Peer, direction: str) -> bool:
    spec = policy["spec"]
    if policy["metadata"]["namespace"] != pod.namespace or direction not in (spec.get("policyTypes") or ()):
        return False
    return _selects(spec.get("podSelector"), pod.labels)


def _covers(rule: Object, port: int) -> bool:
    if not rule.get("ports"):
        return True
    for entry in rule["ports"]:
        if entry.get("protocol", "TCP") != "TCP":
            continue
        first = entry.get("port")
        if first is None:
            return True
        # A name cannot match, because Sandberth's Pods declare none of the ports that are checked.
        if isinstance(first, int) and first <= port <= entry.get("endPort", first):
            return True
    return False


def _is_peer(entry: Object, other: Peer | None, policy_namespace: str) -> bool:
    if other is None:
        return "ipBlock" in entry
    if "ipBlock" in entry:
        return False  # Some plugins, such as Cilium, never match a Pod by its address.
    own_namespace = {"matchLabels": {_NAME_LABEL: policy_namespace}}
    namespace_labels = {_NAME_LABEL: other.namespace, **other.namespace_labels}
    is_in_namespace = _selects(entry.get("namespaceSelector", own_namespace), namespace_labels)
    return is_in_namespace and _selects(entry.get("podSelector"), other.labels)


def _selects(selector: Object | None, labels: Mapping[str, str]) -> bool:
    return Selector.model_validate(selector or {}).selects(labels)
