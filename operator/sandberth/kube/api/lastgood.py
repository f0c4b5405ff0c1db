"""Reads the last valid values that the operator keeps using while the flags ConfigMap holds invalid ones."""

from collections.abc import Mapping, Sequence
from typing import Any

from sandberth.flags import Problem
from sandberth.kube import names
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.installedflags import read_optional_configmap
from sandberth.kube.api.listing import list_objects
from sandberth.kube.api.paths import path_of
from sandberth.kube.effectiveflags import published_values


async def read_last_good(client: Client, flags: Mapping[str, Any], problems: Sequence[Problem]) -> dict[str, str]:
    """Return the flag values that the operator uses for the given ConfigMap version. Unknown values are left out."""
    namespace = flags["metadata"]["namespace"]
    status = await read_optional_configmap(client, namespace, names.FLAGS_STATUS_CONFIGMAP)
    return published_values(flags, status) or await _read_from_events(client, namespace, problems)


async def _read_from_events(client: Client, namespace: str, problems: Sequence[Problem]) -> dict[str, str]:
    """Read the last valid flag values from Events, because operators before 0.2.0 publish no status ConfigMap."""
    selector = f"involvedObject.kind=ConfigMap,involvedObject.name={names.FLAGS_CONFIGMAP},reason={names.INVALID_FLAG}"
    path = path_of("", "v1", "events", namespace=namespace)
    try:
        events = await list_objects(client, path, {"fieldSelector": selector})
    except ApiError as error:
        if error.status != 403:
            raise
        return {}
    return {
        problem.key: value
        for event in sorted(events, key=lambda event: int(event["metadata"]["resourceVersion"]))
        for problem in problems
        if (value := problem.last_good(str(event.get("message")))) is not None
    }
