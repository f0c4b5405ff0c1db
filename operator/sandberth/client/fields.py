"""What a new Sandbox is asked to be: the keyword arguments of `sandbox` and `create`, and the object they make.

Names follow the CRD (docs/concepts.md) in Python's spelling. What a value may be is the API server's to say: here only
is refused what could not be sent, and names that would never start.
"""

import secrets
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, TypedDict

from sandberth.client.errors import InvalidSandbox
from sandberth.kube import names

MAX_PATH_LENGTH = 217  # a kubelet's folder NAMESPACE_NAME_UID has 255 characters at the most, the UID 36
_LETTERS = "bcdfghjklmnpqrstvwxz2456789"  # no vowels: no words
_SUFFIX_LENGTH = 10


class SandboxFields(TypedDict, total=False):
    """Everything that a Sandbox can be asked to be: either `image` or `template`; what is left out is the default."""

    image: str
    """Container image; with it `cpu` and `memory` are required."""
    command: Sequence[str]
    args: Sequence[str]
    env: Mapping[str, str] | Sequence[Mapping[str, Any]]
    """Name -> value, or a list as in a container, for `valueFrom`."""
    ports: Sequence[int | Mapping[str, Any]]
    image_pull_secrets: Sequence[str]
    service_account_name: str
    run_as: Literal["Root", "NonRoot"]
    """Root can install packages; NonRoot is user 65532 without capabilities."""
    template: Mapping[str, Any]
    """A whole pod spec, or {"metadata": ..., "spec": ...}, instead of `image`."""
    cpu: str | int | float
    memory: str | int
    ephemeral_storage: str | int
    extended: Mapping[str, int]
    """Extended resources, such as {"nvidia.com/gpu": 1}."""
    node_selector: Mapping[str, str]
    preferred_node: str
    architecture: str
    shutdown_time: datetime
    """When it ends, whatever becomes of this program; with a time zone."""
    shutdown_after: timedelta | float
    """The same as a time from now, in seconds or as a timedelta."""
    ttl_seconds_after_finished: int
    start_deadline_seconds: int
    recovery: Literal["Recreate", "Never"]
    labels: Mapping[str, str]
    annotations: Mapping[str, str]


_KNOWN = frozenset(SandboxFields.__annotations__)
_SPELLING = {  # argument -> (part of the spec, name there)
    "image": ("", "image"),
    "service_account_name": ("", "serviceAccountName"),
    "run_as": ("", "runAs"),
    "recovery": ("", "recovery"),
    "ephemeral_storage": ("resources", "ephemeralStorage"),
    "cpu": ("resources", "cpu"),
    "memory": ("resources", "memory"),
    "extended": ("resources", "extended"),
    "node_selector": ("placement", "nodeSelector"),
    "preferred_node": ("placement", "preferredNode"),
    "architecture": ("placement", "architecture"),
    "ttl_seconds_after_finished": ("lifetime", "ttlSecondsAfterFinished"),
    "start_deadline_seconds": ("lifetime", "startDeadlineSeconds"),
}


def a_name(prefix: str) -> str:
    """Return a name that nobody else has chosen: the prefix and ten random letters (47 bits)."""
    return f"{prefix}-{''.join(secrets.choice(_LETTERS) for _ in range(_SUFFIX_LENGTH))}"


def sandbox_body(namespace: str, name: str, fields: SandboxFields, *, now: datetime) -> dict[str, Any]:
    """Return the object to create. Raises TypeError for an argument that there is not, InvalidSandbox for a bad one."""
    unknown = sorted(fields.keys() - _KNOWN)
    if unknown:
        raise TypeError(f"{unknown[0]} is no field of a Sandbox; there are {', '.join(sorted(_KNOWN))}")
    room = MAX_PATH_LENGTH - len(namespace)
    if len(name) > room:
        raise InvalidSandbox(
            namespace, name, {"metadata.name": f"{len(name)} characters are too many to start on a node; {room} may be"}
        )
    metadata: dict[str, Any] = {"name": name, "namespace": namespace}
    metadata |= {key: dict(fields[key]) for key in ("labels", "annotations") if fields.get(key)}
    return {
        "apiVersion": names.API_VERSION,
        "kind": names.SANDBOX_KIND,
        "metadata": metadata,
        "spec": _spec(namespace, name, fields, now),
    }


def _spec(namespace: str, name: str, fields: SandboxFields, now: datetime) -> dict[str, Any]:
    spec: dict[str, Any] = {}
    for argument, (part, key) in _SPELLING.items():
        value = fields.get(argument)
        if value is not None:
            (spec.setdefault(part, {}) if part else spec)[key] = _plain(value)
    for argument in ("command", "args"):
        words = fields.get(argument)
        if isinstance(words, str):
            raise InvalidSandbox(namespace, name, {f"spec.{argument}": f"a list of words, not one text: {words!r}"})
        if words is not None:
            spec[argument] = list(words)  # type: ignore[call-overload]
    if "env" in fields:
        env = fields["env"]
        spec["env"] = (
            [{"name": key, "value": value} for key, value in env.items()] if isinstance(env, Mapping) else list(env)
        )
    if "ports" in fields:
        spec["ports"] = [{"containerPort": port} if isinstance(port, int) else dict(port) for port in fields["ports"]]
    if "image_pull_secrets" in fields:
        spec["imagePullSecrets"] = [{"name": secret} for secret in fields["image_pull_secrets"]]
    if "template" in fields:
        template = dict(fields["template"])
        spec["podTemplate"] = template if "containers" not in template else {"spec": template}
    end = _shutdown_time(namespace, name, fields, now)
    if end is not None:
        spec.setdefault("lifetime", {})["shutdownTime"] = end.astimezone(UTC).isoformat().replace("+00:00", "Z")
    return spec


def _plain(value: Any) -> Any:
    """Return what JSON has a form for; a fraction of a CPU is a quantity in text."""
    if isinstance(value, Mapping):
        return dict(value)
    return f"{value:.3f}" if isinstance(value, float) else value


def _shutdown_time(namespace: str, name: str, fields: SandboxFields, now: datetime) -> datetime | None:
    end, after = fields.get("shutdown_time"), fields.get("shutdown_after")
    if end is not None and after is not None:
        raise InvalidSandbox(namespace, name, {"shutdown_time": "give either it or shutdown_after"})
    if end is not None and end.tzinfo is None:
        raise InvalidSandbox(namespace, name, {"shutdown_time": "it needs a time zone, as datetime.now(UTC) has"})
    if after is not None:
        return now + (after if isinstance(after, timedelta) else timedelta(seconds=after))
    return end
