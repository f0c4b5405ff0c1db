"""Reads the flags as the operator does. Only it knows the last good value of an invalid one, so it publishes them."""

from collections.abc import Mapping
from typing import Any

from sandberth.flags import Reading, annotations_of, read_configmap
from sandberth.kube import names


def published_values(flags: Mapping[str, Any] | None, status: Mapping[str, Any] | None) -> dict[str, str]:
    """Return the values in the status ConfigMap, or none if it is about another version of the flags."""
    if flags is None or status is None:
        return {}
    observed_version = annotations_of(status).get(names.OBSERVED_VERSION_ANNOTATION)
    is_current = observed_version == flags["metadata"]["resourceVersion"]
    return dict(status.get("data") or {}) if is_current else {}


def effective_flags(flags: Mapping[str, Any] | None, last_good: Mapping[str, str], installed_lines: str) -> Reading:
    """Parse the ConfigMap. An invalid flag gets its value from `last_good`, or else the installed one."""
    published = read_configmap({"data": last_good}, installed_lines=installed_lines)
    return read_configmap(flags, published.flags if last_good else None, installed_lines=installed_lines)
