"""Compares the Pod that admission has made with the one that was sent, and derives what it needs of a node."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from sandberth.core.nodes.constraints import OS_LABEL, PodToleration
from sandberth.core.placement.fit import Requirements
from sandberth.core.quantity import cpu_millicores
from sandberth.kube.resources.constraints import constraints_of
from sandberth.kube.resources.pods import PodFacts

# Every API server adds these.
_DEFAULT_TOLERATIONS = frozenset(
    PodToleration(f"node.kubernetes.io/{state}", "Exists", "", "NoExecute") for state in ("not-ready", "unreachable")
)
# The admission plugin PodTolerationRestriction, which AKS enables, adds this to every Pod with requests.
_MEMORY_PRESSURE = PodToleration("node.kubernetes.io/memory-pressure", "Exists", "", "NoSchedule")
_USUAL_TOLERATIONS = _DEFAULT_TOLERATIONS | {_MEMORY_PRESSURE}


def changes_placement(asked: Requirements, sent: Mapping[str, Any], stored: Mapping[str, Any], pod: PodFacts) -> bool:
    """Return whether a stored pod spec differs in a way that placement did not expect. `asked` knows a RuntimeClass."""
    requests = asked.requests
    constraints = constraints_of(stored)
    if asked.divides_cpu:
        cpu = cpu_millicores(sent["containers"][0]["resources"]["requests"]["cpu"])
        requests = replace(requests, cpu_millicores=cpu + asked.overhead_cpu)
    selector = {**dict(asked.constraints.node_selector), **(sent.get("nodeSelector") or {})}
    return (
        bool(stored.get("schedulingGates"))
        or (pod.requests, pod.images) != (requests, asked.images)
        or dict(constraints.node_selector) != selector
        or set(constraints.tolerations) - _USUAL_TOLERATIONS != set(asked.constraints.tolerations) - _USUAL_TOLERATIONS
        or constraints.affinity != (constraints_of(sent).affinity if sent.get("affinity") else None)
    )


def with_admitted_nodes(asked: Requirements, pod: PodFacts) -> Requirements:
    """Return requirements with the images of an unbound Pod, and the rules by which it selects nodes."""
    if pod.unbound is None:
        return asked
    own = asked.constraints
    constraints = constraints_of(pod.unbound.node_rules, architecture=own.architecture, volumes=own.volumes)
    # Only the key is compared, because the plugin's toleration replaces a narrower one of the Sandbox.
    tolerates_memory_pressure = any(each.key == _MEMORY_PRESSURE.key for each in own.tolerations)
    if not tolerates_memory_pressure:
        tolerations = tuple(each for each in constraints.tolerations if each != _MEMORY_PRESSURE)
        constraints = replace(constraints, tolerations=tolerations)
    if (added := (OS_LABEL, own.operating_system)) in constraints.node_selector:
        # The operator has added this label for autoscalers. Its own rule also accepts a node that lacks it.
        selector = tuple(each for each in constraints.node_selector if each != added)
        constraints = replace(constraints, node_selector=selector, operating_system=own.operating_system)
    return replace(asked, constraints=constraints, images=pod.images)


def as_admitted(asked: Requirements, pod: PodFacts) -> Requirements:
    """Return the requirements of an existing unbound Pod. Its CPU request no longer depends on the node."""
    return replace(with_admitted_nodes(asked, pod), nominal=pod.nominal, requests=pod.requests, divides_cpu=False)
