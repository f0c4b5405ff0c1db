"""Creates the namespace of a burst."""

import asyncio
import time
from collections.abc import Mapping
from contextlib import suppress

from sandberth.core.errors import SandberthError
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import namespace_path, path_of
from sandberth.lab.cluster.errors import ClusterError

_TIMEOUT_SECONDS = 30.0
_POLL_SECONDS = 0.2


async def create_namespace(client: Client, namespace: str, labels: Mapping[str, str] | None = None) -> bool:
    """Ensure that the namespace exists and is ready for Pods. Return whether this call created it."""
    made = await _ensure(client, namespace, labels or {})
    try:
        await _wait_for_account(client, namespace)
    except BaseException:  # Catch BaseException, so that a namespace created here is also removed after Ctrl-C.
        if made:
            with suppress(SandberthError):  # A failed cleanup must not hide the original error.
                await client.delete(namespace_path(namespace))
        raise
    return made


async def _ensure(client: Client, namespace: str, labels: Mapping[str, str]) -> bool:
    """Create the namespace if needed, waiting for a terminating one. Return whether this call created it."""
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    while True:
        try:  # Read before creating, because the user may not be allowed to create namespaces.
            found = await client.get(namespace_path(namespace))
        except ApiError as error:
            if not error.not_found:
                raise
            if await _is_created(client, namespace, labels):
                return True
            continue
        if not found["metadata"].get("deletionTimestamp"):
            return False
        if time.monotonic() > deadline:
            raise ClusterError(f"namespace {namespace} is being deleted; try again once it is gone")
        await asyncio.sleep(_POLL_SECONDS)


async def _is_created(client: Client, namespace: str, labels: Mapping[str, str]) -> bool:
    """Create the namespace; return False if it already exists."""
    metadata = {"name": namespace, "labels": dict(labels)}
    try:
        await client.post("/api/v1/namespaces", {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
    except ApiError as error:
        if error.already_exists:
            return False
        raise ClusterError(f"namespace {namespace} cannot be created: {error.message}") from error
    return True


async def _wait_for_account(client: Client, namespace: str) -> None:
    """Wait until the namespace has its default service account. Raises ClusterError on timeout."""
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    path = path_of("", "v1", "serviceaccounts", namespace=namespace, name="default")
    while True:
        try:
            await client.get(path)
        except ApiError as error:
            if not error.not_found:
                raise
        else:
            return
        if time.monotonic() > deadline:
            raise ClusterError(f"namespace {namespace} has no service account default, so no Pod can be created in it")
        await asyncio.sleep(_POLL_SECONDS)
