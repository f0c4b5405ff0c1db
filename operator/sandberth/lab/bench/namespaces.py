"""Prepares and empties the benchmark's namespace. A namespace that contains other workloads is rejected."""

import asyncio
import time
from collections.abc import Sequence
from typing import Any

import msgspec

from sandberth.core.wording import counted
from sandberth.kube.api.client import Client
from sandberth.kube.api.listing import list_all
from sandberth.lab.bench.errors import BenchError
from sandberth.lab.bench.target import LABEL, LABEL_VALUE, Target
from sandberth.lab.burst.burst import GONE_SECONDS
from sandberth.lab.burst.namespaces import create_namespace
from sandberth.lab.burst.resources import PODS, ApiResource
from sandberth.lab.burst.sending import delete_object
from sandberth.lab.burst.tasks import for_each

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
    made = await create_namespace(client, namespace, {LABEL: LABEL_VALUE})
    if not made:
        await _reject_or_clean(client, namespace, targets, clean=clean)
    return made


async def empty(client: Client, namespace: str, targets: Sequence[Target], concurrency: int) -> int:
    """Delete the benchmark's objects and wait until they are gone. Return how many remain after the timeout."""
    deadline = time.monotonic() + GONE_SECONDS
    asked: set[tuple[ApiResource, str]] = set()
    while True:
        left = await _contents(client, namespace, targets)
        # Leave owned objects to the garbage collector. If they were deleted first, their owner would recreate them.
        mine = {(each, item.name) for each, item in left if _is_ours(item) and not item.owner_references} - asked
        await for_each(mine, lambda each: delete_object(client, each[0], namespace, each[1]), concurrency)
        asked |= mine
        if not left or time.monotonic() > deadline:
            return len(left)
        await asyncio.sleep(_POLL_SECONDS)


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


async def _contents(client: Client, namespace: str, targets: Sequence[Target]) -> list[tuple[ApiResource, _Metadata]]:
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


def _resources(targets: Sequence[Target]) -> list[ApiResource]:
    """Return the resources that the benchmark lists and deletes, with Pods after their owners."""
    return list(dict.fromkeys([*(target.resource for target in targets if not target.is_pod), PODS]))
