"""Counts what a client's Sandboxes have held, and warns once for each size that reserves too little memory.

Nothing watches a Sandbox once it is ready, and the response to a delete has no object. So a Sandbox is read once more
just before its delete, unless a wait has seen it finish. The delete matters more than the count: whenever the read
would be in its way, the Sandbox is left out.
"""

import asyncio
import logging
from collections import Counter, OrderedDict
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from sandberth.client.lastresort import LastResort
from sandberth.client.milestones import Snapshot
from sandberth.client.requests import SandboxApi
from sandberth.client.tasks import finish
from sandberth.core.errors import SandberthError
from sandberth.core.quantity import format_bytes, whole_bytes
from sandberth.core.resources import Resources
from sandberth.core.usage.advice import advised_memory_bytes
from sandberth.kube.api.paths import sandbox_path
from sandberth.kube.names import Phase
from sandberth.kube.resources.podrequests import spec_nominal, spec_requests

Remedy = Callable[[int], str]  # Tells the user how to reserve this many bytes.

LOG = logging.getLogger(__name__)
LOG.addHandler(LastResort())
LAST_READ_SECONDS = 1.0
_MAX_DELETES_WITH_READ = 16
# A service may create Sandboxes of ever new sizes for weeks, and leave their deletion to a TTL. The oldest are dropped.
_MAX_SANDBOXES = 5000
_MAX_SIZES = 1000


@dataclass(slots=True)
class _Tally:
    """The Sandboxes of one size."""

    records: Counter[int] = field(default_factory=Counter)
    # This includes those that still exist. Otherwise three heavy ones that end first would speak for a hundred others.
    without_record: int = 0
    pool: str | None = None
    has_warned: bool = False


@dataclass(slots=True)
class _Uncounted:
    uid: str
    tally: _Tally
    remedy: Remedy | None = None
    read_timeout: asyncio.Timeout | None = None  # Set while the Sandbox is being read.


class Sizing:
    """Holds the counts of one client. It is no part of the public API."""

    def __init__(self, requests: SandboxApi, namespace: str) -> None:
        # The task that has entered the client. Ctrl-C cancels it, but not the tasks that it starts for its cleanup.
        self.owner: asyncio.Task[Any] | None = None
        self._deletes_with_read = 0
        self._requests = requests
        self._namespace = namespace
        self._tallies: OrderedDict[str, _Tally] = OrderedDict()
        self._uncounted: OrderedDict[str, _Uncounted] = OrderedDict()  # By name.

    def add(self, created: Snapshot) -> None:
        """Follow a Sandbox that this client has created, if it can use more than it reserves."""
        self.leave_out(created.name)  # An earlier Sandbox may have had this name.
        spec = created.manifest["spec"]
        may_exceed_reservation = "podTemplate" in spec or "memoryLimit" in spec.get("resources", ())
        if not may_exceed_reservation:
            return
        tally = self._ensure_tally(_size_of(spec))
        if tally.has_warned:
            return
        tally.without_record += 1
        self._uncounted[created.name] = _Uncounted(created.uid, tally)
        if len(self._uncounted) > _MAX_SANDBOXES:
            oldest_name = next(iter(self._uncounted))
            self.leave_out(oldest_name)

    def set_remedy(self, name: str, remedy: Remedy | None) -> None:
        """Word the warning for users who do not pass the Sandbox's fields themselves, such as those of Inspect."""
        if name in self._uncounted:
            self._uncounted[name].remedy = remedy

    def leave_out(self, name: str) -> None:
        """Do not count a Sandbox, and break off its read. One that was cut short may not have grown yet."""
        sandbox = self._uncounted.pop(name, None)
        if sandbox is None:
            return
        sandbox.tally.without_record -= 1
        if sandbox.read_timeout is not None and not sandbox.read_timeout.expired():
            sandbox.read_timeout.reschedule(0)

    def leave_out_all(self) -> None:
        for name in list(self._uncounted):
            self.leave_out(name)

    def count(self, snapshot: Snapshot) -> None:
        """Count a Sandbox that has finished or is about to be deleted."""
        sandbox = self._uncounted.get(snapshot.name)
        if sandbox is None or sandbox.uid != snapshot.uid:
            return
        status = snapshot.status
        tally = sandbox.tally
        self.leave_out(snapshot.name)
        if status.phase is Phase.FAILED or status.started_at is None:
            return  # A build that was killed as it grew has held little.
        if status.held_memory_bytes:
            tally.records[status.held_memory_bytes] += 1
        else:
            tally.without_record += 1
        if status.placement is not None and status.placement.pool:
            tally.pool = status.placement.pool
        _warn_if_too_small(tally, snapshot, sandbox.remedy)

    async def count_and_delete(self, name: str, uid: str | None = None) -> bool:
        """Delete a Sandbox as `SandboxApi.delete` does, and count it first if that costs little."""
        delete = partial(self._requests.delete, self._namespace, name, uid)
        sandbox = self._uncounted.get(name)
        if sandbox is None or uid not in {None, sandbox.uid}:
            return await delete()
        if not self._may_read(sandbox):
            self.leave_out(name)
            return await delete()

        # The read and its delete take no slot of the client. Slow reads would otherwise hold up all other deletes.
        self._deletes_with_read += 1
        try:
            try:
                await self._read_and_count(name, sandbox)
            except asyncio.CancelledError:
                # Without the read, the delete would have been sent by now.
                with suppress(SandberthError, TimeoutError):
                    await finish(asyncio.wait_for(delete(needs_slot=False), LAST_READ_SECONDS))
                raise
            return await delete(needs_slot=False)
        finally:
            self._deletes_with_read -= 1

    def is_interrupted(self) -> bool:
        """Return whether this task, or the one that owns the client, is cleaning up after a cancellation."""
        return any(task is not None and task.cancelling() for task in (asyncio.current_task(), self.owner))

    def _may_read(self, sandbox: _Uncounted) -> bool:
        is_being_read = sandbox.read_timeout is not None
        is_busy = self._requests.is_busy or self._deletes_with_read >= _MAX_DELETES_WITH_READ
        return not (sandbox.tally.has_warned or is_being_read or is_busy or self.is_interrupted())

    async def _read_and_count(self, name: str, sandbox: _Uncounted) -> None:
        """Try once. Whatever goes wrong, the Sandbox must still be deleted."""
        try:
            with suppress(Exception):
                self.count(Snapshot(await self._read(name, sandbox)))
        finally:
            if self._uncounted.get(name) is sandbox:
                self.leave_out(name)

    async def _read(self, name: str, sandbox: _Uncounted) -> dict[str, Any]:
        try:
            async with asyncio.timeout(LAST_READ_SECONDS) as sandbox.read_timeout:
                connection = await self._requests.connection()
                return await connection.get(sandbox_path(self._namespace, name))
        finally:
            sandbox.read_timeout = None

    def _ensure_tally(self, size: str) -> _Tally:
        tally = self._tallies.setdefault(size, _Tally())
        self._tallies.move_to_end(size)
        if len(self._tallies) > _MAX_SIZES:
            self._tallies.popitem(last=False)
        return tally


def _size_of(spec: Mapping[str, Any]) -> str:
    """Return a text that is equal for Sandboxes with the same resources. The CRD accepts any value in a template."""
    holders = [spec]
    match spec:
        case {"podTemplate": {"spec": dict(pod_spec)}}:
            holders.append(pod_spec)
            for key in ("initContainers", "containers"):
                if isinstance(pod_spec.get(key), list):
                    holders += pod_spec[key]
    return repr([each.get("resources") for each in holders if isinstance(each, dict)])


def _warn_if_too_small(tally: _Tally, snapshot: Snapshot, remedy: Remedy | None) -> None:
    size = snapshot.status.resources
    if tally.has_warned or size is None:
        return
    advised_bytes = advised_memory_bytes(tally.records, without_record=tally.without_record)
    if advised_bytes is None:
        return
    tally.has_warned = True
    spec = snapshot.manifest["spec"]
    advised_bytes = _within_limit(advised_bytes, spec)
    remedy = remedy or (_raise_requests if "podTemplate" in spec else _set_memory)
    fix = remedy(advised_bytes)
    if tally.pool:
        fix += f", and reserve the same in SandboxPool {tally.pool}"
    text = "Most Sandboxes that reserve %s have held about %s, so a large batch may lose some: %s"
    LOG.warning(text, size.memory, format_bytes(advised_bytes), fix)


def _within_limit(memory_bytes: int, spec: Mapping[str, Any]) -> int:
    """Reduce an amount to the Sandbox's memory limit, which rounding up may have passed."""
    # The spec may have been edited since the Sandbox ran, so it need not be valid, or have a limit.
    with suppress(SandberthError):
        match spec:
            case {"resources": {"memoryLimit": limit}}:
                return min(memory_bytes, whole_bytes(limit))
            case {"podTemplate": {"spec": pod_spec}}:
                wanted = Resources(0, memory_bytes)
                return spec_nominal(pod_spec, spec_requests(pod_spec), wanted).memory_bytes
    return memory_bytes


def _set_memory(memory_bytes: int) -> str:
    return f'set memory="{format_bytes(memory_bytes)}"'


def _raise_requests(memory_bytes: int) -> str:
    return f"raise their containers' memory requests to a sum of {format_bytes(memory_bytes)}"
