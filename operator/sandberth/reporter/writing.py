"""Writes reports in a reliable order: epochs are claimed by compare-and-swap, and sequences are never reused.

Each NodeCapacity UID has one history. The first report claims the next epoch with a merge patch that carries the
resourceVersion, so only one of two concurrent reporters succeeds. Later reports are JSON patches that test UID and
epoch. They never change a replaced object or one that another reporter has taken over.

On the status of a custom resource the API server ignores a metadata.uid inside a merge patch, but it does check the
resourceVersion (which no two objects share), and a JSON patch may test both.
"""

import logging
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import JSON, JSON_PATCH, MERGE_PATCH, capacity_path
from sandberth.reporter.capacity import Capacity, decode_capacity

LOG = logging.getLogger(__name__)
# A function that builds a NodeCapacity's `status.report`, except for the fields `epoch` and `sequence`.
BuildReport = Callable[[], dict[str, Any]]
# A function that sends an API request (method, path, body, content type) and returns the response
# body. It raises ApiError or Unreachable.
Send = Callable[[str, str, Any, str], Awaitable[bytes]]

_ATTEMPTS = 5
_SILENT_INTERVALS = 10
# The reporter sends null for these report fields if they have no value, or a merge patch would keep their old values.
_OPTIONAL = ("capacity", "used", "sandboxCpu", "sandboxMemory", "podCpu", "podMemory", "systemCpu")


class ReportApi:
    """The two API requests that a reporter makes. Both raise ApiError and Unreachable."""

    def __init__(self, send: Send) -> None:
        self._send = send

    async def patch_status(self, name: str, body: Any, content_type: str) -> None:
        """Patch the status of a NodeCapacity, without decoding the response."""
        await self._send("PATCH", capacity_path(name, "status"), body, content_type)

    async def read(self, name: str) -> Capacity | None:
        """Read a NodeCapacity from the API server. Return None if it does not exist."""
        try:
            return decode_capacity(await self._send("GET", capacity_path(name), None, JSON))
        except ApiError as error:
            if error.not_found:
                return None
            raise


class WriteOutcome(StrEnum):
    WRITTEN = "written"
    # The report was not written, because another reporter has taken over the node.
    SUPERSEDED = "superseded"
    GONE = "gone"  # The report was not written, because the NodeCapacity was deleted or replaced.


@dataclass(slots=True)
class ReportCounter:
    """The epoch and sequence number that this reporter uses for one NodeCapacity. Epoch 0 means none is claimed."""

    epoch: int = 0
    sequence: int = 0
    # The highest epoch that this reporter has seen in the NodeCapacity. An epoch numbers one series of reports.
    highest: int = 0
    # If another reporter has taken over the node, the `epoch` and `sequence` fields last seen in its reports.
    other: tuple[int, int] | None = None
    other_seen_s: float = 0.0


class Writer:
    """Writes node reports. Calls for the same NodeCapacity must not overlap."""

    def __init__(self, api: ReportApi, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._api = api
        self._histories: dict[str, ReportCounter] = {}  # What this reporter has written to each NodeCapacity, by UID.

    def knows(self, uid: str) -> bool:
        """Return whether this writer has ever tried to report to the NodeCapacity with this UID."""
        return uid in self._histories

    def is_superseded(self, current: Capacity) -> bool:
        """Return whether another reporter has taken over the node and has reported within its last ten intervals."""
        history = self._histories.get(current.uid)
        if history is None or history.other is None:
            return False
        if history.other != (current.epoch, current.sequence):
            history.other = (current.epoch, current.sequence)
            history.other_seen_s = self._clock()
        if self._clock() - history.other_seen_s <= _SILENT_INTERVALS * current.interval_seconds:
            return True
        LOG.info("The other reporter of node %s is silent; this one reports it again.", current.name)
        history.other = None
        history.epoch = 0
        return False

    def forget(self, uid: str) -> None:
        """Forget the epoch and sequence number of a deleted NodeCapacity."""
        self._histories.pop(uid, None)

    async def write(self, seen: Capacity, build: BuildReport) -> WriteOutcome:
        """Write one report to a NodeCapacity.

        Raises ApiError or Unreachable on failure. The next call continues the history.
        """
        history = self._histories.setdefault(seen.uid, ReportCounter())
        history.highest = max(history.highest, seen.epoch)
        current: Capacity | None = seen
        for attempt in range(1, _ATTEMPTS + 1):
            if current is None or current.uid != seen.uid:
                return WriteOutcome.GONE
            if history.other is not None or self._is_overtaken(history, current):
                return WriteOutcome.SUPERSEDED
            try:
                if history.epoch:
                    await self._continue(history, current, build)
                else:
                    await self._begin(history, current, build)
            except ApiError as error:
                if error.not_found:
                    return WriteOutcome.GONE
                # The JSON patch in `_continue` tests that no other reporter has taken over the node, and a failed test
                # returns 422. An invalid report also returns 422, so read the NodeCapacity to tell the two apart.
                is_test = bool(history.epoch) and error.status == 422
                if attempt == _ATTEMPTS or not (is_test or error.conflict):
                    raise
                current = await self._api.read(seen.name)
                if is_test and current is not None and current.uid == seen.uid and not self._is_lost(history, current):
                    raise
            else:
                return WriteOutcome.WRITTEN
        raise AssertionError("the last attempt returns or raises")

    async def _begin(self, history: ReportCounter, current: Capacity, build: BuildReport) -> None:
        """Write the first report, which claims the next epoch for this reporter."""
        epoch = max(history.highest, current.epoch) + 1
        report = {**dict.fromkeys(_OPTIONAL), **build(), "epoch": epoch, "sequence": 1}
        version = {"uid": current.uid, "resourceVersion": str(current.resource_version)}
        await self._api.patch_status(current.name, {"metadata": version, "status": {"report": report}}, MERGE_PATCH)
        history.epoch = history.highest = epoch
        history.sequence = 1

    async def _continue(self, history: ReportCounter, current: Capacity, build: BuildReport) -> None:
        """Write the next report of this reporter's epoch. A sequence number is never reused, even after an error."""
        history.sequence += 1
        tests = (("/metadata/uid", current.uid), ("/status/report/epoch", history.epoch))
        patch = [{"op": "test", "path": path, "value": value} for path, value in tests]
        report = {**build(), "epoch": history.epoch, "sequence": history.sequence}
        await self._api.patch_status(
            current.name, [*patch, {"op": "replace", "path": "/status/report", "value": report}], JSON_PATCH
        )

    def _is_overtaken(self, history: ReportCounter, current: Capacity) -> bool:
        if not history.epoch or current.epoch <= history.epoch:
            return False
        history.other = (current.epoch, current.sequence)
        history.other_seen_s = self._clock()
        LOG.warning(
            "Another reporter has taken over node %s (epoch %d, ours was %d); this one leaves the node to it.",
            current.name,
            current.epoch,
            history.epoch,
        )
        return True

    def _is_lost(self, history: ReportCounter, current: Capacity) -> bool:
        """Return whether the NodeCapacity no longer holds this reporter's epoch (the number of its series of reports).

        If the stored epoch is lower, `history` is reset, so that the next report starts a new epoch.
        """
        history.highest = max(history.highest, current.epoch)
        if current.epoch < history.epoch:
            LOG.warning("The report of node %s has vanished or gone back; claiming a new epoch.", current.name)
            history.epoch = 0
            return True
        return current.epoch > history.epoch
