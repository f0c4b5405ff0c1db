"""Converts the node selector, affinity and tolerations of a Pod spec to `core.constraints.Constraints`."""

import re
from collections.abc import Mapping
from typing import Any, Literal

import msgspec

from sandberth.core.nodes.constraints import LINUX, OS_LABEL, Constraints, PodToleration, Requirement, Term
from sandberth.kube.resources.mismatch import describe_mismatch
from sandberth.kube.resources.podrequests import PodSpecError

_OPERATORS = ("In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt")


class _Requirement(msgspec.Struct):
    key: str
    operator: str
    values: list[str] | None = None

    def to_core(self) -> Requirement:
        values = tuple(self.values or ())
        is_integer = len(values) == 1 and re.fullmatch(r"[+-]?[0-9]{1,19}", values[0])
        if self.operator not in _OPERATORS or (self.operator in {"Gt", "Lt"} and not is_integer):
            raise PodSpecError(
                f"podTemplate.spec.affinity: {self.key} {self.operator} {', '.join(values)}: the operators are "
                f"{', '.join(_OPERATORS)}, and Gt and Lt take one whole number"
            )
        return Requirement(self.key, self.operator, values)


class _Term(msgspec.Struct, rename="camel"):
    match_expressions: list[_Requirement] | None = None
    match_fields: list[_Requirement] | None = None

    def to_core(self) -> Term:
        expressions = tuple(each.to_core() for each in self.match_expressions or ())
        return Term(expressions, tuple(each.to_core() for each in self.match_fields or ()))


class _NodeSelector(msgspec.Struct):
    terms: list[_Term] = msgspec.field(name="nodeSelectorTerms")


class _NodeAffinity(msgspec.Struct):
    required: _NodeSelector | None = msgspec.field(default=None, name="requiredDuringSchedulingIgnoredDuringExecution")


class _VolumeAffinity(msgspec.Struct):
    required: _NodeSelector | None = None


class _VolumeSpec(msgspec.Struct):
    affinity: _VolumeAffinity | None = msgspec.field(default=None, name="nodeAffinity")


class _Affinity(msgspec.Struct):
    node: _NodeAffinity | None = msgspec.field(default=None, name="nodeAffinity")


class _Toleration(msgspec.Struct):
    key: str | None = None
    operator: str | None = None
    value: str | None = None
    effect: str | None = None

    def to_core(self) -> PodToleration:
        return PodToleration(self.key or "", self.operator or "Equal", self.value or "", self.effect or "")


class _OperatingSystem(msgspec.Struct):
    name: Literal["linux", "windows"]


class _Scheduling(msgspec.Struct, rename="camel"):
    node_selector: dict[str, str] | None = None
    tolerations: list[_Toleration] | None = None


class _Spec(_Scheduling):
    os: _OperatingSystem | None = None
    affinity: _Affinity | None = None


class RuntimeClass(msgspec.Struct):
    scheduling: _Scheduling | None = None
    overhead: dict[str, Any] | None = None

    @property
    def pod_overhead(self) -> Mapping[str, Any]:
        return (self.overhead or {}).get("podFixed") or {}


def constraints_of(
    pod_spec: Mapping[str, Any],
    *,
    architecture: str | None = None,
    runtime_class: RuntimeClass | None = None,
    volumes: tuple[tuple[Term, ...], ...] = (),
    selector_place: str = "podTemplate.spec",
) -> Constraints:
    """Return the node constraints of a pod spec. Raises PodSpecError naming the field."""
    try:
        spec = msgspec.convert(pod_spec, _Spec)
    except msgspec.ValidationError as error:
        raise PodSpecError(f"podTemplate.spec: {describe_mismatch(error, pod_spec)}") from error
    selector = dict(spec.node_selector or {})
    tolerations = list(spec.tolerations or ())
    if runtime_class is not None and runtime_class.scheduling is not None:
        selector = merged_selector(
            selector, runtime_class.scheduling.node_selector or {}, selector_place, "its RuntimeClass"
        )
        tolerations += runtime_class.scheduling.tolerations or ()
    required = spec.affinity and spec.affinity.node and spec.affinity.node.required
    affinity = tuple(map(_Term.to_core, required.terms)) if required else None
    selects_os = OS_LABEL in selector or any(
        each.key == OS_LABEL for term in affinity or () for each in term.expressions
    )
    return Constraints(
        node_selector=tuple(sorted(selector.items())),
        affinity=affinity,
        tolerations=tuple(toleration.to_core() for toleration in tolerations),
        architecture=architecture,
        volumes=volumes,
        operating_system=spec.os.name if spec.os else None if selects_os else LINUX,
    )


def volume_terms(volume: Mapping[str, Any]) -> tuple[Term, ...] | None:
    """Return the node affinity of a PersistentVolume, or None if it is absent or unsupported."""
    try:
        spec = msgspec.convert(volume.get("spec"), _VolumeSpec)
        required = spec.affinity and spec.affinity.required
        return tuple(map(_Term.to_core, required.terms)) if required else None
    except msgspec.ValidationError, PodSpecError:
        return None


def merged_selector(
    first: Mapping[str, str], second: Mapping[str, str], first_place: str, second_place: str
) -> dict[str, str]:
    """Merge two node selectors. Raises PodSpecError if they require different values for the same label."""
    for key in first.keys() & second.keys():
        if first[key] != second[key]:
            raise PodSpecError(
                f"nodeSelector: {first_place} asks for {key}={first[key]}, {second_place} for {key}={second[key]}"
            )
    return {**first, **second}
