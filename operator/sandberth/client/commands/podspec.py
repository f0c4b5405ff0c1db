"""Reads what the wrapper must know about a container from its Pod's spec. It does no I/O."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from sandberth.core.quantity import whole_bytes

PodSpec = Mapping[str, Any]


class MemorySetup(NamedTuple):
    # Whether the container reserves less than half of what it may use. If its node runs short, the kernel should then
    # kill its commands before a neighbour's process 1.
    is_overcommitted: bool = False
    # Whether the Pod has a limit of its own, which the container cannot see.
    has_pod_limit: bool = False


def pod_spec_of(sandbox: Mapping[str, Any], container: str) -> PodSpec:
    """Return what a Sandbox says about its Pod, for a user who may not read Pods."""
    spec = sandbox.get("spec") or {}
    sizes = spec.get("resources") or {}
    disk = {"ephemeral-storage": sizes["ephemeralStorage"]} if "ephemeralStorage" in sizes else {}
    if "podTemplate" in spec:
        template = spec["podTemplate"]["spec"]
        return {**template, "containers": [*template["containers"], {"resources": {"limits": disk}}]}
    reserved = sizes.get("memory", 0)
    resources = {"requests": {"memory": reserved}, "limits": disk | {"memory": sizes.get("memoryLimit", reserved)}}
    return {
        "runtimeClassName": spec.get("runtimeClassName"),
        "containers": [{"name": container, "resources": resources}],
    }


def containers_of(pod_spec: PodSpec) -> list[Mapping[str, Any]]:
    return [*(pod_spec.get("containers") or ()), *(pod_spec.get("initContainers") or ())]


def container_of(pod_spec: PodSpec, name: str) -> Mapping[str, Any]:
    return next((each for each in containers_of(pod_spec) if each.get("name") == name), {})


def amounts_of(holder: Mapping[str, Any], kind: str) -> Mapping[str, Any]:
    """Return the "requests" or "limits" of a container or a Pod."""
    return (holder.get("resources") or {}).get(kind) or {}


def memory_setup(pod_spec: PodSpec, name: str) -> MemorySetup:
    container = container_of(pod_spec, name)
    limit = whole_bytes(amounts_of(container, "limits").get("memory", 0))
    reserved = whole_bytes(amounts_of(container, "requests").get("memory", limit))
    return MemorySetup(is_overcommitted=limit > 2 * reserved, has_pod_limit="memory" in amounts_of(pod_spec, "limits"))
