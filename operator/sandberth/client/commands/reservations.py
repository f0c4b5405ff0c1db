"""Tells from a Sandbox's spec whether it reserves all that it may use. It does no I/O."""

from collections.abc import Mapping
from typing import Any, Literal

from sandberth.client.commands.podspec import amounts_of, container_of
from sandberth.core.quantity import QuantityError, cpu_millicores, whole_bytes


def reserves_cpu(spec: Mapping[str, Any], container: str) -> bool:
    """Return whether a container of a stored Sandbox keeps its CPU beside busy neighbours."""
    if "podTemplate" in spec:
        return template_requests_its_limit(spec["podTemplate"]["spec"], container, "cpu")
    resources = spec.get("resources") or {}
    return is_all_of_cpu(resources.get("minCpu"), resources.get("cpu"))


def is_all_of_cpu(min_cpu: object, cpu: object) -> bool:
    try:
        return cpu_millicores(str(min_cpu)) >= cpu_millicores(str(cpu))
    except QuantityError:  # One of them is unset, or the cluster will reject it.
        return False


def template_requests_its_limit(
    pod_spec: Mapping[str, Any], container: str, resource: Literal["cpu", "memory"]
) -> bool:
    """Return whether a container, or its whole Pod, requests all of a resource that it may use."""
    holders = (container_of(pod_spec, container), pod_spec)
    return any(_requests_its_limit(each, resource) for each in holders)


def _requests_its_limit(container_or_pod: Mapping[str, Any], resource: str) -> bool:
    amount = cpu_millicores if resource == "cpu" else whole_bytes
    try:
        limit = amounts_of(container_or_pod, "limits").get(resource)
        request = amounts_of(container_or_pod, "requests").get(resource, limit)
        if limit is None:  # Without a limit, only its node can have killed it for memory.
            return resource == "cpu" and request is not None
        return amount(request or 0) >= amount(limit)
    except AttributeError, QuantityError:
        return False  # The cluster will reject these resources, and name the field.
