"""Prepares and empties the benchmark's namespace. A namespace that contains other workloads is rejected."""

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import msgspec

from sandberth.core.errors import SandberthError
from sandberth.core.wording import counted
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.listing import list_all
from sandberth.kube.api.paths import namespace_path, path_of
from sandberth.lab.bench.errors import BenchError
from sandberth.lab.bench.target import PODS, Resource, Target
from sandberth.lab.burst.decoding import LABEL, LABEL_VALUE
from sandberth.lab.burst.sending import delete_object

GONE_SECONDS = 120.0
_TIMEOUT_SECONDS = 30.0
_POLL_SECONDS = 0.2


class _Metadata(msgspec.Struct, rename="camel"):
    name: str
    labels: dict[str, str] | None = None
    owner_references: list[Any] | None = None
    deletion_timestamp: str | None = None


class _Item(msgspec.Struct):
    metadata: _Metadata


_ITEMS = msgspec.json.Decoder(_Item)


async def prepare(client: Client, namespace: str, targets: Sequence[Target], *, clean: bool) -> bool:
    """Ensure that the namespace is empty and ready for Pods. Return whether this call created it.

    Raises BenchError if it has other Pods or target objects, or, without `clean`, objects of an earlier benchmark.
    """
    made = await _ensure(client, namespace)
    if not made:
        await _reject_or_clean(client, namespace, targets, clean=clean)
    try:
        await _wait_for_account(client, namespace)
    except BaseException:  # Catch BaseException, so that a namespace created here is also removed after Ctrl-C.
        if made:
            with suppress(SandberthError):  # A failed cleanup must not hide the original error.
                await remove(client, namespace)
        raise
    return made


async def empty(client: Client, namespace: str, targets: Sequence[Target], concurrency: int) -> int:
    """Delete the benchmark's objects and wait until they are gone. Return how many remain after the timeout."""
    deadline = time.monotonic() + GONE_SECONDS
    places = asyncio.Semaphore(concurrency)

    async def delete(resource: Resource, name: str) -> None:
        async with places:
            await delete_object(client, resource, namespace, name)

    asked: set[tuple[Resource, str]] = set()
    while True:
        left = await _contents(client, namespace, targets)
        # Leave owned objects to the garbage collector. If they were deleted first, their owner would recreate them.
        mine = {(each, item.name) for each, item in left if _is_ours(item) and not item.owner_references} - asked
        await asyncio.gather(*(delete(*each) for each in mine))
        asked |= mine
        if not left or time.monotonic() > deadline:
            return len(left)
        await asyncio.sleep(_POLL_SECONDS)


async def remove(client: Client, namespace: str) -> None:
    """Delete a namespace that the benchmark created, without waiting for the deletion."""
    await client.delete(namespace_path(namespace))


async def _ensure(client: Client, namespace: str) -> bool:
    """Create the namespace if needed, waiting for a terminating one. Return whether this call created it."""
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    while True:
        try:  # Read before creating, because the user may not be allowed to create namespaces.
            found = await client.get(namespace_path(namespace))
        except ApiError as error:
            if not error.not_found:
                raise
            if await _is_created(client, namespace):
                return True
            continue
        if not found["metadata"].get("deletionTimestamp"):
            return False
        if time.monotonic() > deadline:
            raise BenchError(f"namespace {namespace} is being deleted; try again once it is gone")
        await asyncio.sleep(_POLL_SECONDS)


async def _is_created(client: Client, namespace: str) -> bool:
    """Create the namespace; return False if it already exists."""
    metadata = {"name": namespace, "labels": {LABEL: LABEL_VALUE}}
    try:
        await client.post("/api/v1/namespaces", {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
    except ApiError as error:
        if error.already_exists:
            return False
        raise BenchError(f"namespace {namespace} cannot be created: {error.message}") from error
    return True


async def _reject_or_clean(client: Client, namespace: str, targets: Sequence[Target], *, clean: bool) -> None:
    found = await _contents(client, namespace, targets)
    left_over = sum(_is_ours(item) for _, item in found)
    for resource, item in found:
        # The benchmark refuses a namespace that contains objects without the benchmark's label. An owned object, such
        # as a Sandbox's Pod, is exempt if it is being deleted or if an earlier benchmark has left objects behind.
        follows = item.owner_references and (left_over or item.deletion_timestamp)
        if not _is_ours(item) and not follows:
            raise BenchError(
                f"namespace {namespace} contains other {resource.plural}, such as {item.name}; choose an empty one "
                "with --namespace"
            )
    if left_over and not clean:
        raise BenchError(
            f"namespace {namespace} holds {counted(left_over, 'object')} of another benchmark, "
            "which may still be running; add --clean to delete them first"
        )


async def _wait_for_account(client: Client, namespace: str) -> None:
    """Wait until the namespace has its default service account. Raises BenchError on timeout."""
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
            raise BenchError(f"namespace {namespace} has no service account default, so no Pod can be created in it")
        await asyncio.sleep(_POLL_SECONDS)


async def _contents(client: Client, namespace: str, targets: Sequence[Target]) -> list[tuple[Resource, _Metadata]]:
    """List all Pods and all objects of the targets' kinds, plus the objects that define the benchmark's pools."""
    measured = _resources(targets)
    return [
        (resource, item)
        for resource in dict.fromkeys([*(part.resource for target in targets for part in target.pool), *measured])
        for item in await _listed(client, resource.path(namespace))
        if resource in measured or _is_ours(item)
    ]


async def _listed(client: Client, path: str) -> list[_Metadata]:
    return [_ITEMS.decode(raw).metadata for raw in await list_all(client, path)]


def _is_ours(metadata: _Metadata) -> bool:
    return (metadata.labels or {}).get(LABEL) == LABEL_VALUE


def _resources(targets: Sequence[Target]) -> list[Resource]:
    """Return the resources that the benchmark lists and deletes, with Pods after their owners."""
    return list(dict.fromkeys([*(target.resource for target in targets if not target.is_pod), PODS]))
