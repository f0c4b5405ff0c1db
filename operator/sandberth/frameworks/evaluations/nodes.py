"""Applies the variables that fit all samples to a cluster's nodes. What a Sandbox manifest sets itself wins."""

from collections.abc import Callable, Mapping

from sandberth.client import SandboxFields
from sandberth.core.quantity import format_bytes
from sandberth.frameworks.evaluations.framework import Framework
from sandberth.frameworks.evaluations.plan import ConfigError
from sandberth.frameworks.evaluations.section import size_bytes
from sandberth.kube.shorthand import parse_labels, parse_tolerations


def apply_node_variables(framework: Framework, fields: SandboxFields, variables: Mapping[str, str]) -> None:
    names = framework.names
    if labels := _parsed(parse_labels, names.node_selector, variables):
        fields["node_selector"] = {**labels, **fields.get("node_selector", {})}
    if tolerations := _parsed(parse_tolerations, names.tolerations, variables):
        fields["tolerations"] = [*fields.get("tolerations", ()), *tolerations]
    disk_bytes = size_bytes(variables.get(names.ephemeral_storage, "").strip(), names.ephemeral_storage)
    if disk_bytes and "template" not in fields:
        fields.setdefault("ephemeral_storage", format_bytes(disk_bytes))
    elif disk_bytes:
        spec = fields["template"]["spec"]
        for container in (*spec["containers"], *(spec.get("initContainers") or ())):
            resources = container["resources"] = container.get("resources") or {}
            resources["limits"] = {"ephemeral-storage": format_bytes(disk_bytes), **(resources.get("limits") or {})}


def _parsed[T](parse: Callable[[str], T], name: str, variables: Mapping[str, str]) -> T:
    try:
        return parse(variables.get(name, ""))
    except ValueError as error:
        raise ConfigError(f"{name}: {error}") from error
