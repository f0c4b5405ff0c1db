"""Generates the table of placement flags from the `Flags` model and the installed ConfigMap."""

from pathlib import Path

import yaml

from hack.generate.tables import table
from sandberth.flags import Flags, read_configmap

_CONFIGMAP = Path(__file__).parents[2] / "manifests/base/configmaps.yaml"


def installed() -> dict[str, str]:
    return read_configmap(next(yaml.safe_load_all(_CONFIGMAP.read_text()))).flags.by_key()


def flags() -> str:
    values = installed()
    fields = ((field.alias or "", field.description or "") for field in Flags.model_fields.values())
    return table(("key", "as installed", "meaning"), ((f"`{key}`", values[key], meaning) for key, meaning in fields))
