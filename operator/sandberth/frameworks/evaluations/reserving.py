"""Sets what a sample's Pod requests. Only the requests of a template are taken as they are, and not overcommitted."""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Literal, cast

from pydantic import ValidationError

from sandberth.client import InvalidSandbox, SandboxFields
from sandberth.client.commands.podspec import amounts_of, container_of
from sandberth.client.commands.reservations import is_all_of_cpu, template_requests_its_limit
from sandberth.client.fields import sandbox_body
from sandberth.client.milestones import default_container_name
from sandberth.core.quantity import whole_bytes
from sandberth.kube.names import RunAs
from sandberth.kube.podbuilding.building import base_pod_spec
from sandberth.kube.resources.sandbox import SandboxSpec

# The fields of a plain service that a template expresses itself.
_IMAGE_FIELDS = frozenset(
    {
        *("image", "image_pull_policy", "command", "args", "env", "stdin", "tty"),
        *("run_as", "allow_privilege_escalation", "runtime_class_name", "active_deadline_seconds"),
        *("cpu", "min_cpu", "memory", "memory_limit", "ephemeral_storage", "extended"),
    }
)


def as_template(
    fields: SandboxFields, namespace: str, name: str, host_aliases: Sequence[Mapping[str, Any]] = ()
) -> SandboxFields:
    """Return the fields of the Sandbox with this name in the form of a template. Raises InvalidSandbox."""
    of_image = {key: value for key, value in fields.items() if key in _IMAGE_FIELDS}
    others = {key: value for key, value in fields.items() if key not in _IMAGE_FIELDS}
    body = sandbox_body(namespace, name, cast("SandboxFields", of_image), now=datetime.now(UTC))
    try:
        spec = SandboxSpec.model_validate(body["spec"])
    except ValidationError as error:
        problems = {".".join(map(str, ("spec", *each["loc"]))): each["msg"] for each in error.errors()}
        raise InvalidSandbox(namespace, name, problems) from error
    pod_spec = base_pod_spec(spec, RunAs(spec.run_as or RunAs.ROOT))
    if host_aliases:
        pod_spec["hostAliases"] = list(host_aliases)
    return cast("SandboxFields", others | {"template": {"spec": pod_spec}})


def set_requests(template: Mapping[str, Any], requests: Mapping[str, str]) -> None:
    """Give all containers these requests. Their limits stay."""
    spec = template["spec"]
    for container in (*spec.get("initContainers", ()), *spec["containers"]):
        container["resources"]["requests"] |= requests


def requests_its_limit(fields: SandboxFields, resource: Literal["cpu", "memory"]) -> bool:
    """Return whether the main container of a Sandbox manifest requests all of a resource that it may use."""
    if "template" in fields:
        name = default_container_name(fields["template"], fields.get("annotations") or {})
        return template_requests_its_limit(fields["template"]["spec"], name, resource)
    if resource == "cpu":
        return is_all_of_cpu(fields.get("min_cpu"), fields.get("cpu"))
    limit = fields.get("memory_limit")
    return limit is None or whole_bytes(limit) <= whole_bytes(fields.get("memory", 0))


def sets_memory_limit(fields: SandboxFields) -> bool:
    """Return whether a Sandbox manifest chooses the memory limit of its main container."""
    if "template" not in fields:
        return True  # With `image`, `memory` is required.
    pod_spec = fields["template"]["spec"]
    name = default_container_name(fields["template"], fields.get("annotations") or {})
    try:
        return any(amounts_of(holder, "limits").get("memory") for holder in (container_of(pod_spec, name), pod_spec))
    except AttributeError:
        return False  # The cluster will reject these resources, and name the field.
