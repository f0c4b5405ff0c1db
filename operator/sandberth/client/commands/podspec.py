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
    """Approximate the Pod's spec from its Sandbox, for a user who may not read Pods."""
    spec = sandbox.get("spec") or {}
    sizes = spec.get("resources") or {}
    disk_limit = {"ephemeral-storage": sizes["ephemeralStorage"]} if "ephemeralStorage" in sizes else {}
    if "podTemplate" in spec:
        template = spec["podTemplate"]["spec"]
        # `storage` looks at the disk limits of all containers, so a nameless extra one can carry the Sandbox's limit.
        extra_container = {"resources": {"limits": disk_limit}}
        return {**template, "containers": [*template["containers"], extra_container]}
    reserved_memory = sizes.get("memory", 0)
    memory_limit = sizes.get("memoryLimit", reserved_memory)
    resources = {"requests": {"memory": reserved_memory}, "limits": disk_limit | {"memory": memory_limit}}
    return {
        "runtimeClassName": spec.get("runtimeClassName"),
        "containers": [{"name": container, "resources": resources}],
    }


def containers_of(pod_spec: PodSpec) -> list[Mapping[str, Any]]:
    containers = pod_spec.get("containers") or ()
    init_containers = pod_spec.get("initContainers") or ()
    return [*containers, *init_containers]


def container_of(pod_spec: PodSpec, name: str) -> Mapping[str, Any]:
    return next((each for each in containers_of(pod_spec) if each.get("name") == name), {})


def amounts_of(container_or_pod: Mapping[str, Any], kind: str) -> Mapping[str, Any]:
    """Return the "requests" or "limits" of a container or a Pod."""
    resources = container_or_pod.get("resources") or {}
    return resources.get(kind) or {}


def memory_setup(pod_spec: PodSpec, name: str) -> MemorySetup:
    container = container_of(pod_spec, name)
    limit_bytes = whole_bytes(amounts_of(container, "limits").get("memory", 0))
    reserved_bytes = whole_bytes(amounts_of(container, "requests").get("memory", limit_bytes))
    return MemorySetup(
        is_overcommitted=limit_bytes > 2 * reserved_bytes,
        has_pod_limit="memory" in amounts_of(pod_spec, "limits"),
    )
