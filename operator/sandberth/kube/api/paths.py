"""The paths of the resources that Sandberth reads and writes, and the content types of what it sends."""

import re
from typing import Final
from urllib.parse import quote

from sandberth.core.errors import SandberthError
from sandberth.kube import names

JSON: Final = "application/json"
MERGE_PATCH: Final = "application/merge-patch+json"
JSON_PATCH: Final = "application/json-patch+json"
STRATEGIC_MERGE_PATCH: Final = "application/strategic-merge-patch+json"
_NEEDS_NO_QUOTING: Final = re.compile(r"[a-z0-9.-]*")


class InvalidNameError(SandberthError, ValueError):
    """An object name is invalid, because its URL would address something else, such as the whole collection."""


def path_of(
    group: str,
    version: str,
    plural: str,
    *,
    namespace: str | None = None,
    name: str | None = None,
    subresource: str | None = None,
) -> str:
    """Return the URL path of a collection or an object; group "" is the core group, no namespace means all."""
    parts = ["apis", group, version] if group else ["api", version]
    if namespace:
        parts += ["namespaces", namespace]
    parts.append(plural)
    if name in {"", ".", ".."}:
        raise InvalidNameError(f"{plural}: the name must not be {name!r}")
    if name:
        parts.append(name)
        if subresource:
            parts.append(subresource)
    if not _NEEDS_NO_QUOTING.fullmatch("".join(parts)):  # Quoting is slow, and valid names rarely need it.
        parts = [quote(part, safe="") for part in parts]
    return "/" + "/".join(parts)


def resource_of(path: str) -> tuple[str, bool]:
    """Return the resource and subresource of an API path, and whether the path names a single object."""
    parts = path.split("/")
    parts = parts[3:] if parts[1] == "api" else parts[4:]
    if len(parts) > 2 and parts[0] == "namespaces":
        parts = parts[2:]
    match parts:
        case [resource]:
            return resource, False
        case [resource, _]:
            return resource, True
        case [resource, _, subresource, *_]:
            return f"{resource}/{subresource}", True
    return "other", False


def sandbox_path(namespace: str | None = None, name: str | None = None, subresource: str | None = None) -> str:
    return path_of(names.GROUP, names.VERSION, names.SANDBOXES, namespace=namespace, name=name, subresource=subresource)


def pool_path(namespace: str | None = None, name: str | None = None, subresource: str | None = None) -> str:
    return path_of(
        names.GROUP, names.VERSION, names.SANDBOXPOOLS, namespace=namespace, name=name, subresource=subresource
    )


def capacity_path(name: str | None = None, subresource: str | None = None) -> str:
    return path_of(names.GROUP, names.VERSION, names.NODECAPACITIES, name=name, subresource=subresource)


def pod_path(namespace: str | None = None, name: str | None = None, subresource: str | None = None) -> str:
    return path_of("", "v1", "pods", namespace=namespace, name=name, subresource=subresource)


def node_path(name: str | None = None) -> str:
    return path_of("", "v1", "nodes", name=name)


def namespace_path(name: str) -> str:
    return path_of("", "v1", "namespaces", name=name)


def configmap_path(namespace: str, name: str | None = None) -> str:
    return path_of("", "v1", "configmaps", namespace=namespace, name=name)


def claim_path(namespace: str, name: str) -> str:
    return path_of("", "v1", "persistentvolumeclaims", namespace=namespace, name=name)


def volume_path(name: str) -> str:
    return path_of("", "v1", "persistentvolumes", name=name)


def quota_path(namespace: str, name: str) -> str:
    return path_of("", "v1", "resourcequotas", namespace=namespace, name=name)


def network_policy_path(namespace: str | None = None, name: str | None = None) -> str:
    return path_of("networking.k8s.io", "v1", names.NETWORK_POLICIES, namespace=namespace, name=name)


def priority_class_path() -> str:
    return path_of("scheduling.k8s.io", "v1", "priorityclasses")


def runtime_class_path(name: str) -> str:
    return path_of("node.k8s.io", "v1", "runtimeclasses", name=name)


def lease_path(namespace: str, name: str | None = None) -> str:
    return path_of("coordination.k8s.io", "v1", "leases", namespace=namespace, name=name)
