"""Builds a Sandbox object from the keyword arguments of `sandbox` and `create`.

Names follow the CRD (docs/sandboxes.md) in snake_case. The API server validates values. This module rejects only values
that cannot be sent and names that could never start.
"""

import json
import secrets
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any, Literal, TypedDict, cast, get_args

import msgspec
from pydantic import Field, InstanceOf, StrictFloat, StrictInt, TypeAdapter

from sandberth.client.errors import InvalidSandbox
from sandberth.client.milestones import Milestone
from sandberth.core.quantity import QuantityError, size_quantity, whole_bytes
from sandberth.kube import defaults, names
from sandberth.kube.newfields import NEW_FIELDS
from sandberth.kube.shorthand import parse_tolerations

# The kubelet's folder name NAMESPACE_NAME_UID is limited to 255 characters, and the UID takes 36.
MAX_PATH_LENGTH = 217
_LETTERS = "bcdfghjklmnpqrstvwxz2456789"  # Without vowels, a random suffix cannot spell a word.
_SUFFIX_LENGTH = 10
_MIN_SIZE_BYTES = 2**20  # The Sandbox CRD rejects a memory or disk size below 1Mi.


class SandboxFields(TypedDict, total=False):
    """The fields of a new Sandbox. Set either `image` or `template`. Omitted fields use their defaults."""

    image: str
    """The container image. `cpu` and `memory` are required with it."""
    command: Sequence[str]
    args: Sequence[str]
    env: Mapping[str, str] | Sequence[Mapping[str, Any]]
    """Environment variables as a mapping, or as a container's `env` list if you need `valueFrom`."""
    ports: Sequence[int | Mapping[str, Any]]
    image_pull_policy: Literal["Always", "IfNotPresent", "Never"]
    image_pull_secrets: Sequence[str]
    service_account_name: str
    runtime_class_name: str
    """A RuntimeClass of the cluster, such as "gvisor". Only with `image`."""
    run_as: Literal["Root", "AlwaysRoot", "NonRoot"]
    """Root is the image's own user, AlwaysRoot is user 0 in every image, and NonRoot is user 65532."""
    allow_privilege_escalation: bool
    """Lets setuid programs such as `sudo` gain root. Leave it off for untrusted code. Only with `image`."""
    network: Literal["Open", "Internet", "Isolated"]
    """Internet reaches only DNS and public addresses, and Isolated nothing. Nobody can connect to either."""
    stdin: bool
    """Keeps the program's input open until the first `attach` ends."""
    tty: bool
    template: Mapping[str, Any]
    """A whole pod spec, or {"metadata": ..., "spec": ...}, instead of `image`."""
    cpu: str | int | float
    memory: str | int
    """What is reserved: bytes, or a size such as "512Mi", "2 GB" or "2g". The next two fields take the same forms."""
    memory_limit: str | int
    """What the Sandbox may use. It is at least `memory`, which is also the default. Only with `image`."""
    ephemeral_storage: str | int
    extended: Mapping[str, int]
    """Extended resources, such as {"nvidia.com/gpu": 1}."""
    node_selector: Mapping[str, str]
    tolerations: Sequence[str | Mapping[str, Any]]
    """Taints that the node may have, each like "dedicated=sandboxes:NoSchedule" or as in a Pod."""
    preferred_node: str
    architecture: str
    shutdown_time: datetime
    """When the Sandbox ends, even if this program has exited. Needs a time zone."""
    shutdown_after: timedelta | float
    """The shutdown time relative to now, in seconds or as a timedelta."""
    shutdown_policy: Literal["Retain", "Delete"]
    """Whether the Sandbox object stays after its shutdown time."""
    keep_alive: timedelta | float | None
    """The Sandbox is deleted at most this many seconds after the client has closed or died."""
    suspended: bool
    ttl_seconds_after_finished: int
    start_deadline_seconds: int
    recovery: Literal["Recreate", "Never"]
    labels: Mapping[str, str]
    annotations: Mapping[str, str]


_KNOWN = frozenset(SandboxFields.__annotations__)
_SPELLING = {  # Maps each keyword argument to the section of the Sandbox spec and the field that it sets.
    "image": ("", "image"),
    "command": ("", "command"),
    "args": ("", "args"),
    "service_account_name": ("", "serviceAccountName"),
    "image_pull_policy": ("", "imagePullPolicy"),
    "runtime_class_name": ("", "runtimeClassName"),
    "run_as": ("", "runAs"),
    "recovery": ("", "recovery"),
    "network": ("", "network"),
    "stdin": ("", "stdin"),
    "tty": ("", "tty"),
    "suspended": ("", "suspended"),
    "ephemeral_storage": ("resources", "ephemeralStorage"),
    "cpu": ("resources", "cpu"),
    "memory": ("resources", "memory"),
    "memory_limit": ("resources", "memoryLimit"),
    "extended": ("resources", "extended"),
    "node_selector": ("placement", "nodeSelector"),
    "preferred_node": ("placement", "preferredNode"),
    "architecture": ("placement", "architecture"),
    "shutdown_policy": ("lifetime", "shutdownPolicy"),
    "ttl_seconds_after_finished": ("lifetime", "ttlSecondsAfterFinished"),
    "start_deadline_seconds": ("lifetime", "startDeadlineSeconds"),
}
_SIZES = ("memory", "memory_limit", "ephemeral_storage")
_Type = tuple[TypeAdapter[Any], str]
_TEXT: _Type = TypeAdapter(str), "a text"
# Maps each non-string argument of a new Sandbox to its type validator and the type's name for error messages.
_TYPES: dict[str, _Type] = {
    argument: (TypeAdapter(cast("Any", kind), config={"defer_build": True}), wanted)
    for arguments, kind, wanted in (
        (("command", "args"), list[str], "a list of words"),
        (("image_pull_secrets",), list[str], "a list of names"),
        (("env",), dict[str, str | None] | list[dict[str, Any]], "a dict of strings, or a list of dicts"),
        (("ports",), list[int | dict[str, Any]], "a list of numbers or dicts"),
        (("tolerations",), list[str | dict[str, Any]], "a list of strings or dicts"),
        (("template",), dict[str, Any], "a dict of JSON values"),
        (("cpu", *_SIZES), str | StrictInt | StrictFloat, 'a quantity, such as 2 or "512Mi"'),
        (("extended",), dict[str, int | str], "a dict of whole numbers"),
        (("node_selector", "labels", "annotations"), dict[str, str | None], "a dict of strings"),
        (("stdin", "tty", "suspended", "allow_privilege_escalation"), bool, "True or False"),
        (
            ("keep_alive",),
            Annotated[timedelta, Field(ge=timedelta(seconds=defaults.MIN_KEEP_ALIVE_SECONDS), le=timedelta(days=1))],
            f"seconds or a timedelta, from {defaults.MIN_KEEP_ALIVE_SECONDS} s to a day",
        ),
        (("shutdown_time",), InstanceOf[datetime], "a datetime"),
        (
            ("shutdown_after",),
            InstanceOf[timedelta] | Annotated[float, Field(gt=-1e10, lt=1e10)],
            "seconds or a timedelta",
        ),
        (("ttl_seconds_after_finished", "start_deadline_seconds"), int, "a whole number of seconds"),
    )
    for argument in arguments
}


def a_name(prefix: str) -> str:
    """Return a name that is unique even without its last part: the prefix, ten random letters (47 bits) and `-0`.

    Amazon's VPC CNI gives the same network rules to Pods whose names are equal up to the last hyphen. Naming the
    network instead would not do, because the operator's default and the namespace's minimum are unknown here.
    """
    return f"{prefix}-{''.join(secrets.choice(_LETTERS) for _ in range(_SUFFIX_LENGTH))}-0"


def sandbox_body(namespace: str, name: str, fields: SandboxFields, *, now: datetime) -> dict[str, Any]:
    """Return the object to create. Raises TypeError for an unknown argument, InvalidSandbox for an invalid one."""
    unknown = sorted(fields.keys() - _KNOWN)
    if unknown:
        raise TypeError(f"{unknown[0]} is not a field of a Sandbox; the fields are {', '.join(sorted(_KNOWN))}")
    if not isinstance(name, str):
        raise InvalidSandbox(namespace, name, {"name": f"must be a string, not {type(name).__name__}"})
    limit = MAX_PATH_LENGTH - len(namespace)
    if len(name) > limit:
        problem = f"{len(name)} characters are too many to start on a node; the limit is {limit}"
        raise InvalidSandbox(namespace, name, {"metadata.name": problem})
    fields = _checked(namespace, name, fields)
    metadata: dict[str, Any] = {"name": name, "namespace": namespace}
    metadata |= {key: dict(fields[key]) for key in ("labels", "annotations") if fields.get(key)}
    spec = _spec(namespace, name, fields, now)
    for field in NEW_FIELDS:
        if field.matters_in(spec):
            metadata.setdefault("annotations", {})[field.annotation] = "true"
    return {"apiVersion": names.API_VERSION, "kind": names.SANDBOX_KIND, "metadata": metadata, "spec": spec}


def idle_fields(image: str | None, fields: SandboxFields, *, keep: bool) -> SandboxFields:
    """Add the defaults of `Client.open` to Sandbox fields: an idle command, CPU, memory and keep-alive."""
    given = {key: value for key, value in (("image", image), *fields.items()) if value is not None}
    # Do not replace a lost Pod, because the user's files would be missing from the new Pod.
    added: dict[str, Any] = {"recovery": "Never"}
    if not keep and "keep_alive" not in fields:
        added["keep_alive"] = defaults.KEEP_ALIVE_SECONDS
    if "template" not in given:
        added |= {"cpu": defaults.CPU, "memory": defaults.MEMORY}
        if "args" not in given:
            added["command"] = defaults.IDLE
    return cast("SandboxFields", added | given)


def keep_alive_of(namespace: str, name: str, value: timedelta | float | None) -> timedelta | None:
    """Return a `keep_alive` argument as a timedelta. Raises InvalidSandbox."""
    return cast("timedelta | None", _checked(namespace, name, {"keep_alive": value}).get("keep_alive"))


def timestamp(moment: datetime) -> str:
    return moment.astimezone(UTC).isoformat().replace("+00:00", "Z")


def _checked(namespace: str, name: str, fields: SandboxFields) -> SandboxFields:
    """Convert the Sandbox arguments to their declared types. Raises InvalidSandbox naming every invalid argument."""
    checked: dict[str, Any] = {}
    wrong: dict[str, str] = {}
    for argument, value in fields.items():
        if value is None:
            continue
        field = f"spec.{argument}" if argument in {"command", "args"} else argument
        adapter, wanted = _TYPES.get(argument, _TEXT)
        try:
            checked[argument] = adapter.validate_python(value)
            # Check that the value can be sent as JSON. `json.dumps` rejects bytes, which msgspec would send as base64.
            json.dumps(msgspec.to_builtins(checked[argument], builtin_types=(bytes,)), ensure_ascii=False).encode()
        except (ValueError, TypeError, RecursionError):
            # Leave the invalid value out of the error message, because it may contain a secret.
            wrong[field] = f"must be {wanted}" + (", not one string" if isinstance(value, str) else "")
    if wrong:
        raise InvalidSandbox(namespace, name, wrong)
    return cast("SandboxFields", checked)


def check_wait(namespace: str, name: str, until: object, **seconds: object) -> None:
    """Raise InvalidSandbox for arguments with which a wait could never succeed."""
    wrong = {
        key: "must be a number of seconds"
        for key, value in seconds.items()
        if not isinstance(value, int | float | None)
    }
    if until is not None and until not in get_args(Milestone):
        wrong["until"] = f"must be one of {', '.join(get_args(Milestone))}, not {until!r}"
    if wrong:
        raise InvalidSandbox(namespace, name, wrong)


def _spec(namespace: str, name: str, fields: SandboxFields, now: datetime) -> dict[str, Any]:
    spec: dict[str, Any] = {}
    for argument, (part, key) in _SPELLING.items():
        value = fields.get(argument)
        if isinstance(value, str) and argument in _SIZES:
            value = _size(value)
        if value is not None:
            section = spec.setdefault(part, {}) if part else spec
            # Send a float, such as cpu=0.5, as a string, because older CRDs accept no floats.
            section[key] = f"{value:.3f}" if isinstance(value, float) else value
    if fields.get("allow_privilege_escalation"):  # An older CRD would reject even the value false.
        spec["allowPrivilegeEscalation"] = True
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
    if tolerations := _tolerations(namespace, name, fields):
        spec.setdefault("placement", {})["tolerations"] = tolerations
    end = _shutdown_time(namespace, name, fields, now)
    if end is not None:
        spec.setdefault("lifetime", {})["shutdownTime"] = timestamp(end)
    return spec


def _tolerations(namespace: str, name: str, fields: SandboxFields) -> list[Mapping[str, Any]]:
    found: list[Mapping[str, Any]] = []
    try:
        for each in fields.get("tolerations", ()):
            found += parse_tolerations(each) if isinstance(each, str) else [each]
    except ValueError as error:
        raise InvalidSandbox(namespace, name, {"tolerations": str(error)}) from error
    return found


def _size(text: str) -> str:
    """Read a size as the command line does, unless the API server accepts it as it is, such as "500000k"."""
    with suppress(QuantityError):
        # Read a size such as "512m" as mebibytes, as Docker does, because nobody means Kubernetes' thousandths of a
        # byte.
        if whole_bytes(text) >= _MIN_SIZE_BYTES or not text.endswith("m"):
            return text
    return size_quantity(text)


def _shutdown_time(namespace: str, name: str, fields: SandboxFields, now: datetime) -> datetime | None:
    end = fields.get("shutdown_time")
    after = fields.get("shutdown_after")
    if end is not None and after is not None:
        raise InvalidSandbox(namespace, name, {"shutdown_time": "give either it or shutdown_after"})
    if end is not None and end.tzinfo is None:
        raise InvalidSandbox(namespace, name, {"shutdown_time": "it needs a time zone, as datetime.now(UTC) has"})
    if after is not None:
        return now + (after if isinstance(after, timedelta) else timedelta(seconds=after))
    return end
