"""Derives the verb and resource of an API request from its method and URL."""

from collections.abc import Mapping
from typing import NamedTuple

_VERBS = {"POST": "create", "PUT": "update", "PATCH": "patch", "DELETE": "delete"}
WRITES = frozenset(_VERBS.values())


class Call(NamedTuple):
    """A request's verb and resource as RBAC names them, including a `/status` subresource."""

    verb: str
    resource: str
    namespace: str = ""
    name: str = ""

    @property
    def is_write(self) -> bool:
        return self.verb in WRITES


def call_of(method: str, path: str, query: Mapping[str, str]) -> Call:
    """Return a request's verb and resource. The resource is "" for paths such as discovery and probes."""
    parts = path.strip("/").split("/")
    if parts[0] == "api":
        parts = parts[2:]
    elif parts[0] == "apis":
        parts = parts[3:]
    else:
        parts = []
    namespace = ""
    if len(parts) > 2 and parts[0] == "namespaces":
        namespace = parts[1]
        parts = parts[2:]
    resource, name, subresource = (*parts, "", "", "")[:3]
    if subresource:
        resource += f"/{subresource}"
    return Call(_verb(method, name, query), resource, namespace, name)


def _verb(method: str, name: str, query: Mapping[str, str]) -> str:
    if "dryRun" in query:
        return "dry-run"  # A dry run stores nothing, so it must not trigger a fault that is meant for a real write.
    if method != "GET":
        return _VERBS.get(method, method.lower())
    if query.get("watch") in {"true", "1"}:
        return "watch"
    return "get" if name else "list"
