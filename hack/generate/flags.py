"""Generates the table of placement flags from the `Flags` model and the installed ConfigMap."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from hack.generate.tables import table
from sandberth.flags import PREREQUISITES, Flags, read_configmap

_CONFIGMAP = Path(__file__).parents[2] / "manifests/base/configmaps.yaml"


def installed() -> dict[str, str]:
    return read_configmap(next(yaml.safe_load_all(_CONFIGMAP.read_text()))).flags.by_key()


def flags() -> str:
    values = installed()
    rows = []
    for key, schema in Flags.model_json_schema()["properties"].items():
        needs = PREREQUISITES[key].needs if key in PREREQUISITES else ""
        rows.append((f"`{key}`", values[key], _range(schema), schema["description"], needs))
    return table(("key", "default", "values", "meaning", "needs"), rows)


def _range(schema: Mapping[str, Any]) -> str:
    if "anyOf" in schema:
        return ", ".join(_range(choice) for choice in schema["anyOf"])
    if schema["type"] == "boolean":
        return "true, false"
    if schema["type"] == "integer":
        return f"{schema['minimum']} to {schema['maximum']}"
    return ", ".join(schema.get("enum") or [schema["const"]])
