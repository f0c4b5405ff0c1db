"""Counts what Sandboxes of one size have held, and warns once if most of them reserve too little memory."""

import logging
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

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


class _Wording(NamedTuple):
    reserved: str
    limit_bytes: int
    remedy: Remedy


class Tally:
    def __init__(self) -> None:
        self.has_warned = False
        self._records: Counter[int] = Counter()
        # This includes those that still exist. Otherwise three heavy ones that end first would speak for a hundred.
        self._without_record = 0
        self._wording: _Wording | None = None
        self._pool: str | None = None

    def add(self) -> None:
        """Count a new Sandbox, for now as one without a record."""
        self._without_record += 1

    def remove(self) -> None:
        """Undo `add`."""
        self._without_record -= 1

    def add_finished(self, snapshot: Snapshot, remedy: Remedy | None) -> None:
        """Count a Sandbox that has done its work. Without `remedy`, the warning names the client's own arguments."""
        status = snapshot.status
        if status.placement is not None and status.placement.pool:
            self._pool = status.placement.pool
        if not status.held_memory_bytes or status.resources is None:
            self._without_record += 1
            return
        self._records[status.held_memory_bytes] += 1
        spec = snapshot.manifest["spec"]
        usual_remedy = _raise_requests if "podTemplate" in spec else _set_memory
        self._wording = _Wording(status.resources.memory, _limit_bytes(spec), remedy or usual_remedy)

    def warn_if_too_small(self) -> None:
        wording = self._wording
        if self.has_warned or wording is None:
            return
        advised_bytes = advised_memory_bytes(self._records, without_record=self._without_record)
        if advised_bytes is None:
            return
        self.has_warned = True
        advised_bytes = min(advised_bytes, wording.limit_bytes)  # Rounding up may have passed the limit.
        fix = wording.remedy(advised_bytes)
        if self._pool:
            fix += f", and reserve the same in SandboxPool {self._pool}"
        text = "Most Sandboxes that reserve %s have held about %s, so a large batch may lose some: %s"
        LOG.warning(text, wording.reserved, format_bytes(advised_bytes), fix)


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
