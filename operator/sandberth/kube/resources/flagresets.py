"""Tells a deliberate `sandberth flags unset` from a key that got lost, as when the ConfigMap is replaced.

The command lists its keys in an annotation, along with the version that it has changed. So the annotation differs each
time, and one that stays the same does not excuse a later loss.
"""

from collections.abc import Mapping
from typing import Any

from sandberth.flags import KEYS, annotations_of
from sandberth.kube import names


def unset_annotation(flags: Mapping[str, Any], changes: Mapping[str, str | None]) -> dict[str, str]:
    """Return the annotation to write along with these changes, in which None removes a key."""
    keys = [key for key, value in changes.items() if value is None and key in KEYS]
    if not keys:
        return {}
    version = flags["metadata"]["resourceVersion"]
    return {names.LAST_UNSET_ANNOTATION: " ".join([version, *keys])}


def deliberately_unset(old: Mapping[str, Any] | None, new: Mapping[str, Any] | None) -> list[str]:
    """Return the keys that the command has removed between two versions of the ConfigMap."""
    before = annotations_of(old).get(names.LAST_UNSET_ANNOTATION, "")
    after = annotations_of(new).get(names.LAST_UNSET_ANNOTATION, "")
    return [] if after == before else after.split()[1:]
