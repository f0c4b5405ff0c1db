"""Counts what Sandboxes of one size have held, and warns once if most of them reserve too little memory."""

import logging
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from sandberth.client.commands.reservations import reserves_cpu
from sandberth.client.lastresort import LastResort
from sandberth.client.milestones import Snapshot
from sandberth.core.errors import SandberthError
from sandberth.core.quantity import format_bytes, whole_bytes
from sandberth.core.resources import Resources
from sandberth.core.usage.advice import advised_memory_bytes
from sandberth.kube.resources.podrequests import spec_nominal, spec_requests

Remedy = Callable[[int], str]  # Tells the user how to reserve this many bytes.

LOG = logging.getLogger("sandberth.client.sizing")
LOG.addHandler(LastResort())
_NO_LIMIT_BYTES = 2**50
_ENOUGH_RECORDS = 100  # A stream of Sandboxes never ends, so its warning cannot wait for the last one.


class _Wording(NamedTuple):
    reserved: str
    limit_bytes: int
    remedy: Remedy
    reserves_cpu: bool


class Tally:
    """Counts the Sandboxes of one size. Each is added, and later ends in one of the four other methods."""

    def __init__(self) -> None:
        self.has_warned = False
        self._records: Counter[int] = Counter()
        self._without_record = 0
        self._running = 0
        self._has_had_majority = False
        self._wording: _Wording | None = None
        self._pool: str | None = None

    def add(self) -> None:
        self._running += 1

    def count(self, snapshot: Snapshot, remedy: Remedy | None) -> None:
        """Count a Sandbox that has done its work. Without `remedy`, the warning names the client's own arguments."""
        self._running -= 1
        status = snapshot.status
        if status.placement is not None and status.placement.pool:
            self._pool = status.placement.pool
        if status.held_memory_bytes and status.resources is not None:
            self._records[status.held_memory_bytes] += 1
            spec = snapshot.manifest["spec"]
            usual_remedy = _raise_requests if "podTemplate" in spec else _set_memory
            has_own_cpu = reserves_cpu(spec, snapshot.container)
            self._wording = _Wording(status.resources.memory, _limit_bytes(spec), remedy or usual_remedy, has_own_cpu)
        else:
            self._without_record += 1
        self._note_majority()
        self._warn_if_due()

    def count_unread(self) -> None:
        """Count a Sandbox that could not be read as one that has held no more than it reserves."""
        self._running -= 1
        self._without_record += 1
        self._warn_if_due()

    def leave_out_failed(self) -> None:
        """Forget a Sandbox whose run has failed. Without it, the others may be a majority."""
        self._running -= 1
        self._note_majority()
        self._warn_if_due()

    def leave_out(self) -> None:
        """Forget a Sandbox without making a warning due. If Ctrl-C ends 17 of 20, three heavy ones are not most."""
        self._running -= 1
        self._warn_if_due()

    def _note_majority(self) -> None:
        # Those that still run count as light. Otherwise three heavy ones that end first would speak for a hundred.
        others = self._without_record + self._running
        if advised_memory_bytes(self._records, without_record=others) is not None:
            self._has_had_majority = True

    def _warn_if_due(self) -> None:
        wording = self._wording
        if self.has_warned or wording is None or not self._has_had_majority:
            return
        # Heavy builds take longer, so the median of those that end first is too low.
        with_record = self._records.total()
        if self._running and with_record < _ENOUGH_RECORDS:
            return
        advised_bytes = advised_memory_bytes(self._records, without_record=self._without_record)
        if advised_bytes is None:  # Those that have ended since were light.
            return

        self.has_warned = True
        advised_bytes = min(advised_bytes, wording.limit_bytes)  # Rounding up may have passed the limit.
        fix = wording.remedy(advised_bytes)
        if self._pool:
            fix += f", and reserve the same in SandboxPool {self._pool}"
        if not wording.reserves_cpu:
            fix += "; builds need their CPU reserved too, and agents no change unless some are lost"
        LOG.warning(
            "Most Sandboxes that reserve %s (%d of %d) have held about %s, so a large batch may lose some: %s "
            "(docs/sizing.md)",
            wording.reserved,
            with_record,
            with_record + self._without_record,
            format_bytes(advised_bytes),
            fix,
        )


def size_of(spec: Mapping[str, Any]) -> str:
    """Return a text that is equal for Sandboxes with the same resources. The CRD accepts any value in a template."""
    holders = [spec]
    match spec:
        case {"podTemplate": {"spec": dict(pod_spec)}}:
            holders.append(pod_spec)
            for key in ("initContainers", "containers"):
                if isinstance(pod_spec.get(key), list):
                    holders += pod_spec[key]
    return repr([each.get("resources") for each in holders if isinstance(each, dict)])


def _limit_bytes(spec: Mapping[str, Any]) -> int:
    # The spec may have been edited since the Sandbox ran, so it need not be valid, or have a limit.
    with suppress(SandberthError):
        match spec:
            case {"resources": {"memoryLimit": limit}}:
                return whole_bytes(limit)
            case {"podTemplate": {"spec": pod_spec}}:
                unlimited = Resources(0, _NO_LIMIT_BYTES)
                return spec_nominal(pod_spec, spec_requests(pod_spec), unlimited).memory_bytes
    return _NO_LIMIT_BYTES


def _set_memory(memory_bytes: int) -> str:
    return f'set memory="{format_bytes(memory_bytes)}"'


def _raise_requests(memory_bytes: int) -> str:
    return f"raise their containers' memory requests to a sum of {format_bytes(memory_bytes)}"
