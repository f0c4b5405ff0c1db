"""Turns a Pod into an unbound Pod, which only the operator binds, and builds the requests that mark and bind it."""

import hashlib
import json
from datetime import datetime
from typing import Any

from sandberth.core.nodes.facts import NodeFacts
from sandberth.kube import names
from sandberth.kube.names import Network
from sandberth.kube.podbuilding.building import merged_metadata
from sandberth.kube.resources.objects import rfc3339
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.sandbox import Sandbox

_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
_NARROW_TERM = {
    "topologyKey": "kubernetes.io/hostname",
    "labelSelector": {"matchLabels": {names.NODE_FULL_LABEL: "true"}},
}
_WIDE_TERM: dict[str, Any] = _NARROW_TERM | {"namespaceSelector": {}}


def as_unbound(pod: dict[str, Any], source: str, ceilings: str = "") -> dict[str, Any]:
    """Return a Pod without a node, under a scheduler name that no kube-scheduler serves."""
    spec = {key: value for key, value in pod["spec"].items() if key != "nodeName"}
    annotations = {
        **pod["metadata"]["annotations"],
        names.SOURCE_ANNOTATION: source,
        names.CEILINGS_ANNOTATION: ceilings,
    }
    annotations.pop(names.NODE_UID_ANNOTATION, None)
    metadata = {**pod["metadata"], "annotations": annotations}
    return {**pod, "metadata": metadata, "spec": {**spec, "schedulerName": names.UNBOUND_SCHEDULER_NAME}}


def avoiding_full_nodes(pod: dict[str, Any], *, in_all_namespaces: bool) -> dict[str, Any]:
    """Set the anti-affinity by which an autoscaler sees that a node is closed to this Pod although its requests fit."""
    affinity = pod["spec"].get("affinity") or {}
    rules = affinity.get("podAntiAffinity") or {}
    if not isinstance(rules, dict) or not isinstance(rules.get(_REQUIRED) or [], list):
        return pod  # The API server will say what is wrong with it.
    others = [term for term in rules.get(_REQUIRED) or () if term not in (_NARROW_TERM, _WIDE_TERM)]
    rules = rules | {_REQUIRED: [*others, _WIDE_TERM if in_all_namespaces else _NARROW_TERM]}
    return {**pod, "spec": {**pod["spec"], "affinity": {**affinity, "podAntiAffinity": rules}}}


def looks_into_all_namespaces(pod: dict[str, Any]) -> bool:
    """Return whether a Pod that the API server has found valid has the wider form of that term."""
    rules = (pod["spec"].get("affinity") or {}).get("podAntiAffinity") or {}
    return _WIDE_TERM in (rules.get(_REQUIRED) or ())


def source_of(sandbox: Sandbox, network: Network) -> str:
    """Return a digest of all that a Sandbox's Pod is made from. Labels and annotations change no generation."""
    # `pod_metadata` has fewer keys, so it would change the digests of existing unbound Pods.
    source = json.dumps([sandbox.spec.digest, merged_metadata(sandbox), network], sort_keys=True)
    return hashlib.sha256(source.encode()).hexdigest()[:16]


def unschedulable_patch(pod: PodFacts, now: datetime) -> dict[str, Any]:
    """Return the strategic merge patch for the status that makes autoscalers look for a node."""
    condition = {
        "type": "PodScheduled",
        "status": "False",
        "reason": "Unschedulable",
        "message": "no node has room; Sandberth binds this Pod as soon as one has",
        "lastTransitionTime": rfc3339(now),
    }
    metadata = {"uid": pod.uid, "resourceVersion": str(pod.resource_version)}
    return {"metadata": metadata, "status": {"conditions": [condition]}}


def binding(pod: PodFacts, node: NodeFacts) -> dict[str, Any]:
    """Return the Binding of a Pod to a node. The UID is a precondition, and the annotation is copied to the Pod."""
    # The admission policy that guards foreign Pods selects the operator's Bindings by this label.
    labels = {names.ATTEMPT_LABEL: pod.attempt_id}
    metadata = {"name": pod.name, "namespace": pod.namespace, "uid": pod.uid, "labels": labels}
    return {
        "apiVersion": "v1",
        "kind": "Binding",
        "metadata": {**metadata, "annotations": {names.NODE_UID_ANNOTATION: node.uid}},
        "target": {"apiVersion": "v1", "kind": "Node", "name": node.name},
    }
