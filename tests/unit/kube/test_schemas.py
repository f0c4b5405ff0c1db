"""Tests that the hand-written CRDs and the pydantic models describe the same objects."""

import copy
import re
from collections.abc import Iterator, Mapping
from copy import deepcopy
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import yaml
from pydantic import BaseModel

from sandberth.kube import names
from sandberth.kube.resources.nodecapacity import NodeCapacity
from sandberth.kube.resources.sandbox import Candidate, Decision, DecisionFlags, Sandbox
from sandberth.kube.resources.sandboxpool import SandboxPool

Schema = Mapping[str, Any]

CRDS = Path(__file__).parents[3] / "crds"
KINDS: list[tuple[str, type[BaseModel]]] = [
    ("sandboxpools.sandberth.dev", SandboxPool),
    ("sandboxes.sandberth.dev", Sandbox),
    ("nodecapacities.sandberth.dev", NodeCapacity),
]
COMPARED = ("type", "format", "enum", "minimum", "maximum", "default")
COMPARED_WHEN_IN_MODEL = ("minItems", "maxItems", "minLength", "maxLength", "pattern")
INTEGER_WIDTHS = ("int32", "int64")
INT_OR_STRING = "x-kubernetes-int-or-string"
OPEN = "x-kubernetes-preserve-unknown-fields"
# UNCHECKED lists the fields that the CRD does not validate, so the pydantic model may be stricter for them.
UNCHECKED = ("status.placement",)


@cache
def read_crd(crd_name):
    return yaml.safe_load((CRDS / f"{crd_name}.yaml").read_text())


def crd_schema(crd_name: str) -> dict[str, Any]:
    crd = deepcopy(read_crd(crd_name))
    schema: dict[str, Any] = crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]
    return schema


def model_schema(model: type[BaseModel]) -> dict[str, Any]:
    return model.model_json_schema(by_alias=True)


def resolved(schema: Schema, definitions: Schema) -> dict[str, Any]:
    """Return the schema with `$ref` resolved and the null alternative removed, because null means absent in a CRD."""
    merged = dict(schema)
    if "$ref" in merged:
        target = definitions[merged.pop("$ref").removeprefix("#/$defs/")]
        merged = {**resolved(target, definitions), **merged}
    alternatives = [option for option in merged.get("anyOf", []) if option != {"type": "null"}]
    if len(alternatives) == 1:
        del merged["anyOf"]
        merged = {**resolved(alternatives[0], definitions), **merged}
    return merged


def stated(schema: Schema) -> dict[str, Any]:
    """Return the schema keywords that must be equal in the CRD and the model."""
    found = {key: schema[key] for key in (*COMPARED, *COMPARED_WHEN_IN_MODEL) if key in schema}
    if found.get("format") in INTEGER_WIDTHS:
        del found["format"]
    if "const" in schema:
        found["enum"] = [schema["const"]]
    if "enum" in found:
        found["enum"] = sorted(found["enum"])
    if found.get("default") in (None, [], {}) or isinstance(found.get("default"), dict):
        # Do not compare the CRD and the model on empty or object defaults. Only the model fills those in.
        found.pop("default", None)
    if schema.get(INT_OR_STRING):
        found["type"] = INT_OR_STRING
    return found


def differences(crd: Schema, model: Schema, definitions: Schema, path: str) -> Iterator[str]:
    model = resolved(model, definitions)
    ours = stated(model)
    theirs = stated(crd)
    for key in COMPARED + COMPARED_WHEN_IN_MODEL:
        if key in COMPARED_WHEN_IN_MODEL and key not in ours:
            continue
        if ours.get(key) != theirs.get(key):
            yield f"{path}: {key} is {theirs.get(key)!r} in the CRD, {ours.get(key)!r} in the model"
    if crd.get(OPEN):
        is_open = model.get(OPEN) or model.get("additionalProperties") is True
        if not is_open and path not in UNCHECKED:
            yield f"{path}: open in the CRD, closed in the model"
        return
    crd_required = set(crd.get("required", []))
    model_required = set(model.get("required", []))
    for name in crd_required ^ model_required:
        yield f"{path}.{name}: required in the {'CRD' if name in crd_required else 'model'} only"
    yield from _member_differences(crd, model, definitions, path)


def _member_differences(crd: Schema, model: Schema, definitions: Schema, path: str) -> Iterator[str]:
    crd_fields = crd.get("properties", {})
    model_fields = model.get("properties", {})
    for name in crd_fields.keys() ^ model_fields.keys():
        yield f"{path}.{name}: in the {'CRD' if name in crd_fields else 'model'} only"
    for name in crd_fields.keys() & model_fields.keys():
        yield from differences(crd_fields[name], model_fields[name], definitions, f"{path}.{name}")
    for key, mark in (("items", "[]"), ("additionalProperties", "{}")):
        if (key in crd) != (key in model):
            yield f"{path}: {key} in the {'CRD' if key in crd else 'model'} only"
        elif key in crd:
            yield from differences(crd[key], model[key], definitions, path + mark)


def all_differences(crd: Schema, model: Schema) -> list[str]:
    """Return every difference in spec and status. Metadata is skipped, because Kubernetes defines it."""
    definitions = model.get("$defs", {})
    return sorted(
        line
        for part in ("spec", "status")
        for line in differences(crd["properties"][part], model["properties"][part], definitions, part)
    )


@pytest.mark.parametrize(("crd_name", "model"), KINDS)
def test_pydantic_model_matches_the_crd_schema(crd_name: str, model: type[BaseModel]) -> None:
    found = all_differences(crd_schema(crd_name), model_schema(model))

    assert found == []


def _edit(schema: dict[str, Any], path: str) -> dict[str, Any]:
    node = schema
    for part in path.split("."):
        node = node["items"] if part == "[]" else node["properties"][part]
    return node


@pytest.mark.parametrize(
    ("path", "key", "value", "difference"),
    [
        ("spec", "required", ["image"], "spec.image: required in the CRD only"),
        ("spec.recovery", "default", "Recreate", "default is 'Recreate' in the CRD, 'Never' in the model"),
        ("spec.recovery", "enum", ["Recreate"], "spec.recovery: enum"),
        ("spec.image", "type", "integer", "type is 'integer' in the CRD, 'string' in the model"),
        ("spec.ports.[].containerPort", "maximum", 65536, "maximum is 65536 in the CRD, 65535 in the model"),
        ("spec.lifetime.startDeadlineSeconds", "minimum", 0, "spec.lifetime.startDeadlineSeconds: minimum"),
        ("spec.lifetime.shutdownTime", "format", "date", "format is 'date'"),
        ("spec.lifetime", "properties", {}, "spec.lifetime.shutdownTime: in the model only"),
        ("spec.resources.memory", INT_OR_STRING, False, "spec.resources.memory: type"),
        (
            "spec.podTemplate.spec",
            "x-kubernetes-preserve-unknown-fields",
            False,
            "containers: required in the CRD only",
        ),
        ("status", "properties", {"surprise": {"type": "string"}}, "status.surprise: in the CRD only"),
    ],
)
def test_schema_test_detects_a_crd_that_differs_from_its_pydantic_model(
    path: str, key: str, value: object, difference: str
) -> None:
    crd = copy.deepcopy(crd_schema("sandboxes.sandberth.dev"))
    _edit(crd, path)[key] = value

    found = all_differences(crd, model_schema(Sandbox))

    assert any(difference in line for line in found), found


@pytest.mark.parametrize(("crd_name", "model"), KINDS)
def test_crd_has_the_group_kind_and_plural_that_the_code_uses(crd_name: str, model: type[BaseModel]) -> None:
    crd = deepcopy(read_crd(crd_name))["spec"]

    assert crd["group"] == names.GROUP
    assert [version["name"] for version in crd["versions"]] == [names.VERSION]
    assert crd["names"]["kind"] == model.__name__
    assert crd["names"]["plural"] in (names.SANDBOXES, names.NODECAPACITIES, names.SANDBOXPOOLS)
    assert not {"sandbox", "sbx", "swp"} & set(crd["names"]["shortNames"])


def _undescribed(schema: Schema, path: str) -> Iterator[str]:
    for name, field in schema.get("properties", {}).items():
        if "description" not in field:
            yield f"{path}.{name}"
        yield from _undescribed(field, f"{path}.{name}")
        yield from _undescribed(field.get("items", {}), f"{path}.{name}[]")


@pytest.mark.parametrize("crd_name", [name for name, _ in KINDS])
def test_every_crd_field_has_a_description_for_kubectl_explain(crd_name: str) -> None:
    schema = crd_schema(crd_name)

    found = [line for part in ("spec", "status") for line in _undescribed(schema["properties"][part], part)]

    assert found == []


def test_crd_describes_every_field_of_the_placement_decision_in_the_sandbox_status() -> None:
    text = crd_schema("sandboxes.sandberth.dev")["properties"]["status"]["properties"]["placement"]["description"]
    fields = {field.alias for model in (Decision, DecisionFlags, Candidate) for field in model.model_fields.values()}

    assert fields - set(re.findall(r"\w+", text)) == set()


def _rules(schema: Schema) -> Iterator[Mapping[str, str]]:
    yield from schema.get("x-kubernetes-validations", [])
    for field in (*schema.get("properties", {}).values(), schema.get("items"), schema.get("additionalProperties")):
        if isinstance(field, Mapping):
            yield from _rules(field)


def test_sandbox_crd_has_no_validation_rules_that_the_api_server_would_evaluate_on_every_status_write() -> None:
    """The API server would evaluate a rule at the root or in the status on every status write."""
    schema = crd_schema("sandboxes.sandberth.dev")

    assert "x-kubernetes-validations" not in schema
    assert list(_rules(schema["properties"]["status"])) == []


@pytest.mark.parametrize("crd_name", [name for name, _ in KINDS])
def test_every_crd_validation_rule_has_a_message(crd_name: str) -> None:
    assert [rule["rule"] for rule in _rules(crd_schema(crd_name)) if not rule.get("message")] == []


def test_sandbox_crd_keeps_stored_sandboxes_small_by_giving_no_default_to_spec_fields_of_type_object() -> None:
    """Every stored field adds work for the API server at each write and each watch event."""
    schema = crd_schema("sandboxes.sandberth.dev")["properties"]["spec"]

    assert [
        name for name, field in schema["properties"].items() if field["type"] == "object" and "default" in field
    ] == []
