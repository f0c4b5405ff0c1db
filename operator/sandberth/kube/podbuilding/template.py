"""Finds the fields of a Pod template that are forbidden, need kube-scheduler, or are ignored when scoring nodes.

The admission policies reject most forbidden fields. This second check covers objects stored while a policy was missing.
Typos and invalid fields are left to the API server's Pod validation.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from sandberth.kube.names import DEFAULT_SCHEDULER, PREFIX
from sandberth.kube.newfields import FIELD_ANNOTATIONS, NewField, required_by
from sandberth.kube.resources.sandbox import Sandbox, SandboxSpec

HOST_FEATURES = ("hostNetwork", "hostPID", "hostIPC", "hostPath", "privileged")
_GANG_FIELDS = ("schedulingGroup", "workloadRef")  # Kubernetes 1.35 has only the second, and 1.36 only the first.
_CONTAINER_LISTS = ("containers", "initContainers", "ephemeralContainers")


def parse_host_features(text: str | None) -> frozenset[str]:
    """Return the features that the annotation `allowed-host-features` names; absent or empty allows none."""
    return frozenset(part.strip() for part in (text or "").split(",") if part.strip())


def refusals(spec: SandboxSpec, allowed_host_features: frozenset[str] = frozenset()) -> list[str]:
    """Return one message for each forbidden field in the Pod template. The list is empty if the template is allowed."""
    if spec.pod_template is None:
        return []
    pod = spec.pod_template.spec
    found = [
        f"{feature} is not allowed in a Sandbox"
        for feature in _host_features(pod)
        if feature not in allowed_host_features
    ]
    if pod.get("nodeName") is not None:
        found.append("nodeName is chosen by Sandberth; use spec.placement.preferredNode")
    if pod.get("schedulerName", DEFAULT_SCHEDULER) not in ("", DEFAULT_SCHEDULER):
        found.append("schedulerName is not supported; Sandberth chooses the node")
    if pod.get("schedulingGates"):
        found.append("schedulingGates are not supported; apply the Sandbox when it may start")
    found += [f"{field} is not supported; Sandberth cannot start a gang" for field in _GANG_FIELDS if pod.get(field)]
    if pod.get("ephemeralContainers"):
        found.append("ephemeralContainers cannot be part of a new Pod; use kubectl debug")
    metadata = spec.pod_template.metadata
    found += _reserved_keys("podTemplate.metadata", metadata.labels, metadata.annotations)
    return found


def sandbox_refusals(sandbox: Sandbox, allowed_host_features: frozenset[str] = frozenset()) -> list[str]:
    """Return one message for each forbidden template field and each reserved label or annotation of a Sandbox."""
    annotations = {key: value for key, value in sandbox.annotations.items() if key not in FIELD_ANNOTATIONS}
    found = refusals(sandbox.spec, allowed_host_features)
    found += [
        f"{field.path} is missing, although the annotation {field.annotation} requires it; "
        "an older CRD drops the field, so apply the CRDs of this version (with Helm, upgrade the release)"
        for field in lost_fields(sandbox)
    ]
    return [*found, *_reserved_keys("metadata", sandbox.labels, annotations)]


def lost_fields(sandbox: Sandbox) -> list[NewField]:
    """Return the fields that are missing although an annotation says that the Sandbox was created with them."""
    return [field for field in required_by(sandbox.annotations) if field.value_in(sandbox.spec.to_api()) is None]


def uses_host_network(spec: SandboxSpec) -> bool:
    """Return whether the Pod would share its node's network, to which no NetworkPolicy applies."""
    return spec.pod_template is not None and bool(spec.pod_template.spec.get("hostNetwork"))


def chooses_nameservers(spec: SandboxSpec) -> bool:
    """Return whether the template asks for other nameservers than the default ones."""
    if spec.pod_template is None:
        return False
    pod = spec.pod_template.spec
    has_own_policy = pod.get("dnsPolicy") not in (None, "", "ClusterFirst")
    return has_own_policy or bool(_mapping(pod.get("dnsConfig")).get("nameservers"))


def scheduler_features(spec: SandboxSpec) -> list[str]:
    """Return the template's fields that only kube-scheduler can honour. kube-scheduler binds a Pod that has any."""
    return [] if spec.pod_template is None else scheduler_fields(spec.pod_template.spec)


def scheduler_fields(pod: Mapping[str, Any]) -> list[str]:
    """Return the fields of a pod spec that only kube-scheduler can honour."""
    found = [
        f"volumes[{index}].{kind}"
        for index, volume in enumerate(_mappings(pod.get("volumes")))
        for kind in ("persistentVolumeClaim", "ephemeral")
        if volume.get(kind) is not None
    ]
    affinity = _mapping(pod.get("affinity"))
    found += [
        f"affinity.{kind}"
        for kind in ("podAffinity", "podAntiAffinity")
        if _mapping(affinity.get(kind)).get("requiredDuringSchedulingIgnoredDuringExecution")
    ]
    found += [
        f"topologySpreadConstraints[{index}]"
        for index, constraint in enumerate(_mappings(pod.get("topologySpreadConstraints")))
        if constraint.get("whenUnsatisfiable", "DoNotSchedule") == "DoNotSchedule"
    ]
    if pod.get("resourceClaims"):
        found.append("resourceClaims")
    return found


def claims_of(spec: SandboxSpec) -> list[str]:
    return [] if spec.pod_template is None else volume_claims(spec.pod_template.spec)


def ephemeral_claims(spec: SandboxSpec, pod_name: str) -> list[str]:
    """Return the names of the claims that Kubernetes creates for a Pod, and deletes with it."""
    if spec.pod_template is None:
        return []
    volumes = _mappings(spec.pod_template.spec.get("volumes"))
    return [f"{pod_name}-{volume.get('name')}" for volume in volumes if volume.get("ephemeral") is not None]


def mounted_objects(spec: SandboxSpec) -> list[str]:
    """Return what a template's volumes need before they can be mounted, such as "Secret token"."""
    if spec.pod_template is None:
        return []
    found = []
    for volume in _mappings(spec.pod_template.spec.get("volumes")):
        projected = _mapping(volume.get("projected"))
        for source in (volume, *_mappings(projected.get("sources"))):
            found += _required_objects(source)
        if any(volume.get(kind) for kind in ("csi", "ephemeral", "hostPath", "image", "nfs")):
            found.append(f"volume {volume.get('name')}")
    return found


def _required_objects(source: Mapping[str, Any]) -> list[str]:
    kinds = {"secret": "Secret", "configMap": "ConfigMap", "persistentVolumeClaim": "PersistentVolumeClaim"}
    found = []
    for key, kind in kinds.items():
        reference = _mapping(source.get(key))
        name = reference.get("name") or reference.get("secretName") or reference.get("claimName")
        if name and not reference.get("optional"):
            found.append(f"{kind} {name}")
    return found


def volume_claims(pod: Mapping[str, Any]) -> list[str]:
    claims = (_mapping(volume.get("persistentVolumeClaim")) for volume in _mappings(pod.get("volumes")))
    return [name for claim in claims if isinstance(name := claim.get("claimName"), str) and name]


def ignored_preferences(spec: SandboxSpec) -> list[str]:
    """Return the template's preferences that the score ignores, for the message of the Placed condition."""
    return [] if spec.pod_template is None else preferences(spec.pod_template.spec)


def preferences(pod: Mapping[str, Any]) -> list[str]:
    """Return the fields of a pod spec that prefer some nodes without requiring them."""
    kinds = ("nodeAffinity", "podAffinity", "podAntiAffinity")
    found = [f"preferred {kind}" for kind in kinds if _has_preferred_terms(pod, kind)]
    if _has_soft_spread(pod):
        found.append("topologySpreadConstraints with ScheduleAnyway")
    return found


def prefers_to_run_apart(pod: Mapping[str, Any]) -> bool:
    return _has_preferred_terms(pod, "podAntiAffinity") or _has_soft_spread(pod)


def _has_preferred_terms(pod: Mapping[str, Any], kind: str) -> bool:
    affinity = _mapping(pod.get("affinity"))
    return bool(_mapping(affinity.get(kind)).get("preferredDuringSchedulingIgnoredDuringExecution"))


def _has_soft_spread(pod: Mapping[str, Any]) -> bool:
    constraints = _mappings(pod.get("topologySpreadConstraints"))
    return any(constraint.get("whenUnsatisfiable") == "ScheduleAnyway" for constraint in constraints)


def _host_features(pod: Mapping[str, Any]) -> list[str]:
    # The result follows the order of HOST_FEATURES. Field types are not checked, because the API server rejects a Pod
    # with a wrong type.
    found = [feature for feature in ("hostNetwork", "hostPID", "hostIPC") if pod.get(feature)]
    if any(volume.get("hostPath") is not None for volume in _mappings(pod.get("volumes"))):
        found.append("hostPath")
    containers = (container for name in _CONTAINER_LISTS for container in _mappings(pod.get(name)))
    if any(_mapping(container.get("securityContext")).get("privileged") for container in containers):
        found.append("privileged")
    return found


def _reserved_keys(place: str, labels: Mapping[str, str], annotations: Mapping[str, str]) -> Iterator[str]:
    for kind, keys in (("labels", labels), ("annotations", annotations)):
        for key in keys:
            if key.startswith(PREFIX):
                yield f"{place}.{kind}[{key}]: keys that start with {PREFIX} belong to Sandberth"


def _mapping(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, Mapping) else {}


def _mappings(value: object) -> Iterator[Mapping[str, Any]]:
    if isinstance(value, list | tuple):
        yield from (item for item in value if isinstance(item, Mapping))
