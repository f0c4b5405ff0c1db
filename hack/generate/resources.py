"""Generates a CRD's reference: every field, rule and column."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import yaml

from hack.generate.tables import table

Schema = Mapping[str, Any]
BOUNDS = {
    "minimum": "at least {}",
    "maximum": "at most {}",
    "maxItems": "at most {} entries",
    "maxProperties": "at most {} keys",
    "maxLength": "at most {} characters",
}


def resource(crd: Path) -> str:
    definition = yaml.safe_load(crd.read_text())["spec"]
    version = definition["versions"][0]
    schema = version["schema"]["openAPIV3Schema"]
    kind = definition["names"]["kind"]
    scope = "in a namespace" if definition["scope"] == "Namespaced" else "in no namespace"
    short = "`, `".join(definition["names"]["shortNames"])
    api_version = f"{definition['group']}/{version['name']}"
    parts = [f"## {kind}", schema["description"]]
    parts.append(f"`apiVersion: {api_version}`, {scope}; for kubectl `{definition['names']['plural']}`, `{short}`.")
    for name in ("spec", "status"):
        described = schema["properties"][name]
        parts += [f"### {kind}: {name}", described["description"]]
        parts += [table(("field", "type", "meaning"), _rows(described, "")), *_rules(described)]
    columns = ((_title(each), each.get("description", "")) for each in version["additionalPrinterColumns"])
    parts += [f"### {kind}: columns", table(("column of kubectl get", "meaning"), columns)]
    return "\n\n".join(parts)


def _title(column: Schema) -> str:
    name: str = column["name"]
    return f"{name} (with -o wide)" if column.get("priority") else name


def _rows(schema: Schema, prefix: str) -> Iterator[tuple[str, str, str]]:
    for name, field in schema.get("properties", {}).items():
        path = f"{prefix}{name}"
        required = name in schema.get("required", ())
        type_name = "amounts" if _is_amounts(field) else _type(field)
        yield f"`{path}`", type_name, _meaning(field, required=required)
        # Leave out what the page describes once, at its top or in the table for Sandboxes.
        if path in {"template.spec", "conditions"} or _is_amounts(field):
            continue
        yield from _rows(field, f"{path}.")
        yield from _rows(field.get("items", {}), f"{path}[].")


def _is_amounts(field: Schema) -> bool:
    return set(field.get("properties", {})) == {"cpu", "memory"}


def _type(field: Schema) -> str:
    if "x-kubernetes-int-or-string" in field:
        return "whole number or string"
    if "type" not in field:
        return "number or string"
    if "items" in field:
        return f"list of {_type(field['items'])}s"
    if "additionalProperties" in field:
        return f"map to {_type(field['additionalProperties'])}"
    if field.get("format") == "date-time":
        return "instant"
    return "whole number" if field["type"] == "integer" else str(field["type"])


def _meaning(field: Schema, *, required: bool) -> str:
    words = [field.get("description", "")]
    facts = ["required"] if required else []
    if "enum" in field:
        facts.append("one of " + ", ".join(f"`{value}`" for value in field["enum"]))
    if field.get("default") not in (None, "", {}):
        facts.append(f"default `{_literal(field['default'])}`")
    facts += [text.format(field[key]) for key, text in BOUNDS.items() if _is_worth_listing(field, key)]
    if facts:
        words.append(f"*{'; '.join(facts)}.*")
    return " ".join(words)


def _is_worth_listing(field: Schema, key: str) -> bool:
    bound: float = field.get(key, 0)
    return bound > (1 if key.endswith(("Items", "Properties")) else 0)


def _literal(value: Any) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _rules(schema: Schema) -> list[str]:
    messages = [rule["message"] for rule in schema.get("x-kubernetes-validations", ())]
    return ["What the API server also checks:", "\n".join(f"- {message}." for message in messages)] if messages else []
