"""Finds flags that somebody has set where they have no effect.

Only `data` of the flags ConfigMap sets a flag. Edits elsewhere are reported instead of rejected, because an admission
policy is optional, and cannot tell them from the writes of an installer or of an operator outside the cluster.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from sandberth.flags import INSTALLED_ANNOTATION, KEYS, Flags, annotations_of, read, read_configmap, short
from sandberth.kube import names

RIGHT_PLACE = f"set flags under data in the ConfigMap {names.FLAGS_CONFIGMAP}"
_OPERATOR_MANAGER = "sandberth"  # The API server takes this name from the User-Agent.
_HELP_ANNOTATIONS = (f"{names.PREFIX}how-to-set", f"{names.PREFIX}keys")
_RELEASED_EXAMPLE = 'best-of-k-sample-size: "5"'  # A stored ConfigMap from before 0.7.0 has this line in its help.
_HELP_WITH_DEFAULTS = "What may stand under data"  # Those of the first releases list each key with its default.
_KEY_WITH_VALUE = re.compile(r"(?P<key>[a-z0-9-]+)[\s:=]+[^\s#]")
_OWN_CONFIGMAPS = (names.FLAGS_CONFIGMAP, names.INSTALLED_FLAGS_CONFIGMAP, names.FLAGS_STATUS_CONFIGMAP)
_MAX_EDITS = 20  # They must fit into an annotation.


@dataclass(frozen=True, slots=True)
class Misplaced:
    """A flag in a field of a ConfigMap where it has no effect."""

    configmap: str
    field: str
    key: str

    @property
    def path(self) -> str:
        return f"{self.field}.{self.key}"

    @property
    def message(self) -> str:
        return f"{self.key} has no effect in {self.field} of {self.configmap}: {RIGHT_PLACE}"


def misplaced_flags(name: str, configmap: Mapping[str, Any] | None) -> Iterator[Misplaced]:
    """Yield the flags in the metadata and the binary data of one of the three ConfigMaps."""
    if configmap is None:
        return
    metadata = configmap.get("metadata") or {}
    for field in ("annotations", "labels"):
        keys = {key.removeprefix(names.PREFIX) for key in metadata.get(field) or ()}
        for key in sorted(keys & KEYS):
            yield Misplaced(name, f"metadata.{field}", key)
    for key in sorted(KEYS.intersection(configmap.get("binaryData") or ())):
        binary = Misplaced(name, "binaryData", key)
        # The flags ConfigMap may have UTF-16 text there.
        if name != names.FLAGS_CONFIGMAP or binary.path in read_configmap(configmap).unknown:
            yield binary
    for annotation in _HELP_ANNOTATIONS:
        for key in sorted(_keys_in_help(annotations_of(configmap).get(annotation, ""))):
            yield Misplaced(name, f"the annotation {annotation}", key)


def flags_in_other_configmap(configmap: Mapping[str, Any]) -> list[str]:
    """Return the flags that a ConfigMap holds, unless it is one of Sandberth's three."""
    name = configmap["metadata"]["name"]
    if name in _OWN_CONFIGMAPS:
        return []
    data = configmap.get("data") or {}
    binary_data = configmap.get("binaryData") or {}
    keys = {*data, *binary_data}
    # A generator can also store a whole file under one key. Under another name, it may be chart values, which do apply.
    if names.FLAGS_CONFIGMAP in name:
        for text in data.values():
            keys |= _assigned_flags(text.splitlines())
    return sorted(keys & KEYS)


def _keys_in_help(text: str) -> frozenset[str]:
    if text.startswith(_HELP_WITH_DEFAULTS):
        return frozenset()
    lines = {line.strip() for line in text.splitlines()} - {_RELEASED_EXAMPLE}
    return _assigned_flags(lines)


def _assigned_flags(lines: Iterable[str]) -> frozenset[str]:
    return KEYS & {found["key"] for line in lines if (found := _KEY_WITH_VALUE.match(line))}


def misplaced_in_backup(backup: Mapping[str, Any] | None, flags: Mapping[str, Any] | None) -> Iterator[Misplaced]:
    """Yield the misplaced flags in the backup of the installed values. `edited_flags` finds valid ones in its data."""
    name = names.INSTALLED_FLAGS_CONFIGMAP
    yield from misplaced_flags(name, backup)
    reading = read((backup or {}).get("data"), Flags())
    # The manifests of a newer release may install a flag that this one does not know.
    installed_lines = annotations_of(flags).get(INSTALLED_ANNOTATION, "").splitlines()
    installed = {line.partition("=")[0] for line in installed_lines}
    keys = [problem.key for problem in reading.problems]
    keys += [key for key in reading.unknown if key not in installed]
    for key in keys[:_MAX_EDITS]:
        yield Misplaced(name, "data", key)


def status_edits(status: Mapping[str, Any], *expected: Flags) -> list[str]:
    """Return what others than the operator have written into the status ConfigMap's data, as KEY=VALUE.

    The field managers decide, so the values of an earlier leader or release never count. Neither does a value that one
    of `expected` has, which somebody may have restored from a backup.
    """
    managed = keys_by_manager(status)
    managed.pop(_OPERATOR_MANAGER, None)
    foreign = {key for keys in managed.values() for key in keys}
    edits = []
    for key, value in sorted((status.get("data") or {}).items()):
        if key in foreign and not any(_is_in_force(key, value, flags) for flags in expected):
            one_line = " ".join(value.split())
            edits.append(f"{key}={short(one_line)}")
    return edits[:_MAX_EDITS]


def _is_in_force(key: str, value: str, flags: Flags) -> bool:
    reading = read({key: value}, flags)
    if reading.problems or reading.unknown:
        return False
    return reading.flags.by_key()[key] == flags.in_force()[key]


def with_undone_edits(edits: list[str], status: Mapping[str, Any], flags: Mapping[str, Any] | None) -> list[str]:
    """Return `edits` and those that the operator has undone since the flags ConfigMap last changed."""
    annotations = annotations_of(status)
    version = "" if flags is None else flags["metadata"]["resourceVersion"]
    if annotations.get(names.OBSERVED_VERSION_ANNOTATION) != version:
        return edits
    undone = annotations.get(names.UNDONE_EDITS_ANNOTATION, "").splitlines()
    return list(dict.fromkeys(edits + undone))[:_MAX_EDITS]


def status_edit_message(edit: str) -> str:
    return f"{edit} has no effect in {names.FLAGS_STATUS_CONFIGMAP}, which the operator overwrites: {RIGHT_PLACE}"


def keys_by_manager(configmap: Mapping[str, Any]) -> dict[str, set[str]]:
    """Return the keys under `data` that each field manager has written."""
    managed: dict[str, set[str]] = {}
    for entry in configmap["metadata"].get("managedFields") or ():
        fields = entry.get("fieldsV1", {}).get("f:data", {})
        keys = managed.setdefault(entry.get("manager", ""), set())
        keys.update(field.removeprefix("f:") for field in fields if field != ".")
    return managed
